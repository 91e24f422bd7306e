//! Futures that leave their crate.

use std::pin::Pin;

/// The body of an `async fn` is compiled in each crate that awaits it. If a plain function returns it as this type, it is
/// compiled once, in its own crate and beside other crates.
pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// A [`BoxFuture`] for use inside a public future that is `Sync`, and must stay so.
pub type SyncBoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + Sync + 'a>>;
