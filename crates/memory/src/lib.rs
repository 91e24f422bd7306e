//! The memory limit of this process, and the plan that divides it among the parts of a member.

mod limit;
mod plan;

pub use limit::{MemoryGauge, MemoryLimit, available_machine_bytes};
pub use plan::{MemoryFlags, MemoryPlan, MemoryPressure};
