//! Admission control: decides when a request gets memory, a thread, or capacity for a Raft proposal.
//!
//! A member has one [`Scheduler`]. It has a [`QueueKind`] for each resource and size of request, so that a request waits only
//! for others of its own size. All queues follow one rule, which `fair_queue` states. The gateway runs each call inside a
//! [`Request`], through which it and the member ask for [`Permit`]s. Memory that exists already cannot wait: it is a
//! [`MemoryCharge`] on the [`MemoryAccount`] of its connection. Under a memory limit, all accounts share one [`ClientPool`].
//!
//! Waiting cannot deadlock. A request takes its permits in the order upload, response, and then thread or write. It asks
//! for all that it needs of a resource at once, and returns a permit before it asks for a larger one. So a holder waits
//! only for later resources. The last ones come back by themselves: a read ends, and a write gets an outcome or times
//! out. A holder that waits for its client is ended after [`Config::stall_timeout`] if others wait. And a queue in which
//! nothing is held admits any request.
//!
//! INVARIANT: a request is refused only if its share of a queue or of that pool is full, and then it has not been executed.

mod backlog;
mod call_order;
mod client;
mod client_pool;
mod events;
mod fair_queue;
mod pool;
mod request;
mod scheduler;
mod usage;
mod wfq;
mod write_stall;
mod write_window;

pub use backlog::{MemoryAccount, MemoryCharge};
pub use client::ClientIdentity;
pub use client_pool::ClientPool;
pub use events::UnsentEvents;
pub use pool::{Permit, QueueFull};
pub use request::Request;
pub use scheduler::{Config, QueueKind, Scheduler, rejection_counter};
pub use usage::{KeyPrefix, TopUsage, Usage};
