//! Runs blocking lookups on threads of their own, and remembers their results in case the next one is slow.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::watch;

/// How long a caller waits for a new result if there is an earlier one.
const REFRESH_TIME_MAX: Duration = Duration::from_millis(100);
/// Older results are not used.
const AGE_MAX: Duration = Duration::from_mins(5);
/// With this many entries, all that have no running lookup are dropped.
const ENTRIES_MAX: usize = 1024;

/// The latest results by key.
pub(crate) struct LookupCache<K, V>(Mutex<BTreeMap<K, Arc<watch::Sender<LookupState<V>>>>>);

struct LookupState<V> {
    is_running: bool,
    last: Option<(Instant, Result<V, String>)>,
}

impl<K: Ord, V: Clone + Send + Sync + 'static> LookupCache<K, V> {
    pub(crate) const fn new() -> Self {
        Self(Mutex::new(BTreeMap::new()))
    }

    /// The result of `lookup`, or of the one that is running for this key. If that is slow, the previous success.
    pub(crate) async fn get(
        &self,
        key: K,
        lookup: impl FnOnce() -> io::Result<V> + Send + 'static,
    ) -> io::Result<V> {
        let mut entry = self.start_lookup(key, lookup)?;
        let previous = match &entry.borrow().last {
            Some((at, Ok(value))) if at.elapsed() < AGE_MAX => Some(value.clone()),
            _ => None,
        };
        let fresh = async {
            let entry = entry.wait_for(|entry| !entry.is_running).await.map_err(io::Error::other)?;
            let (_, result) = entry.last.clone().expect("a lookup that has ended leaves its result");
            result.map_err(io::Error::other)
        };
        match previous {
            Some(previous) => tokio::time::timeout(REFRESH_TIME_MAX, fresh).await.unwrap_or(Ok(previous)),
            None => fresh.await,
        }
    }

    fn start_lookup(
        &self,
        key: K,
        lookup: impl FnOnce() -> io::Result<V> + Send + 'static,
    ) -> io::Result<watch::Receiver<LookupState<V>>> {
        let mut entries = self.0.lock();
        if entries.len() >= ENTRIES_MAX {
            entries.retain(|_, entry| entry.borrow().is_running);
        }
        let entry = entries
            .entry(key)
            .or_insert_with(|| watch::Sender::new(LookupState { is_running: false, last: None }).into());
        if !entry.borrow().is_running {
            entry.send_modify(|entry| entry.is_running = true);
            let done = Arc::clone(entry);
            // Not in a runtime's pool: the end of a program would wait for it.
            let spawned = std::thread::Builder::new().name("dns-lookup".to_owned()).spawn(move || {
                let result = lookup().map_err(|error| error.to_string());
                done.send_replace(LookupState { is_running: false, last: Some((Instant::now(), result)) });
            });
            spawned.inspect_err(|_| entry.send_modify(|entry| entry.is_running = false))?;
        }
        Ok(entry.subscribe())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    #[tokio::test]
    async fn slow_lookup_result_is_cached_until_a_lookup_fails() {
        let cache = LookupCache::new();
        let slow = || {
            let (answer, answered) = mpsc::sync_channel::<io::Result<u8>>(1);
            (answer, move || answered.recv().map_err(io::Error::other)?)
        };
        let (first, lookup) = slow();
        assert!(tokio::time::timeout(Duration::ZERO, cache.get("name", lookup)).await.is_err());
        let joined = cache.get("name", || unreachable!("one is running"));
        let (joined, ()) = tokio::join!(biased; joined, async { first.send(Ok(1)).expect("it waits") });
        assert_eq!(joined.expect("found"), 1);
        let (second, lookup) = slow();
        assert_eq!(cache.get("name", lookup).await.expect("the previous result"), 1);
        second.send(Err(io::Error::other("no such name"))).expect("it waits");
        while cache.get("name", || Err(io::Error::other("no such name"))).await.is_ok() {}
        let (_third, lookup) = slow();
        assert!(tokio::time::timeout(2 * REFRESH_TIME_MAX, cache.get("name", lookup)).await.is_err());
    }
}
