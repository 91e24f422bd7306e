//! Commands that show how a cluster is doing.

pub(crate) mod check;
mod compare;
pub(crate) mod condition;
pub(crate) mod doctor;
mod duplicate_id;
pub(crate) mod endpoint;
mod labels;
pub(crate) mod limits;
mod load;
pub(crate) mod overview;
mod public_status;
pub(crate) mod top;
pub(crate) mod topology;
