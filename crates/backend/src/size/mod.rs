//! The size of the database: on the disk, as the quota counts it, and without its dead rows.

pub(crate) mod dead_rows;
pub(crate) mod live_rows;
pub(crate) mod quota;
pub(crate) mod row_sample;
pub(crate) mod usage;
