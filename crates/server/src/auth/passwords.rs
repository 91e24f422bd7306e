//! Hashes and compares passwords, on separate threads, so that no request waits for another one's password.
//!
//! By design, bcrypt needs tens of milliseconds of CPU time. Successful comparisons are cached as a keyed digest of
//! the stored hash and the password, so a client that sends the same password with every request only pays once. A
//! new password has a new hash, for which nothing is cached.
//!
//! INVARIANT: no password is kept after its job, nor anything that reveals it without the key, which is random at
//! each start.
//! INVARIANT: the queue is bounded, and serves addresses in turn. An address over its share gets an error immediately.

use std::collections::hash_map::Entry;
use std::collections::{HashMap, HashSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread::Builder;

use api::ApiError;
use aws_lc_rs::hmac;
use bcrypt::Version;
use parking_lot::{Condvar, Mutex};
use rustix::process::{getpid, getpriority_process, setpriority_process};
use tokio::sync::oneshot;
use types::{PASSWORD_BYTES_MAX, Secret};

use crate::auth::fair_queue::FairQueue;

/// The default cost, as in etcd; the work is two to this power.
pub const COST: u32 = 10;

/// The maximum number of threads of a member that hash and compare.
pub const THREADS_MAX: usize = 2;

/// The maximum number of passwords that wait for a thread.
pub const QUEUE_MAX: usize = 256;

/// Cached successful comparisons, 32 bytes each. If there are more, the older half is dropped.
pub const VERIFIED_MAX: usize = 8_192;

/// The maximum number of requests that wait for comparisons. One address has at most half of them.
pub const WAITING_MAX: usize = 4_096;

/// A given hash is compared with the empty password up to this cost, at which that takes about a second.
const CHECKED_COST_MAX: u32 = 14;

/// Added to the niceness of the process for these threads. Even if others use all cores, this leaves them a third of a core, so that comparing
/// a password takes some hundred milliseconds: clients wait for a second or two.
const NICENESS: i32 = 3;

/// A keyed digest of a stored hash and a password.
type CacheKey = [u8; 32];

/// Too many passwords are waiting already.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("too many passwords are being hashed or compared")]
pub struct BusyError;

/// Whether `text` is a bcrypt hash that a password can match.
pub fn is_valid_hash(text: &str) -> bool {
    text.parse::<bcrypt::HashParts>().is_ok_and(|parts| (4..=31).contains(&parts.get_cost()))
}

/// Whether `hash` is cheap enough to find out if it is that of the empty password.
pub fn is_checkable_hash(hash: &str) -> bool {
    hash.parse::<bcrypt::HashParts>().is_ok_and(|parts| parts.get_cost() <= CHECKED_COST_MAX)
}

/// Refuses a password that must not be set. This happens before the log, so a stored one keeps working.
pub(crate) fn check_new_password(password: &Secret) -> Result<(), ApiError> {
    match password.expose() {
        // bcrypt repeats the password and a zero byte, so it cannot tell zero bytes from none.
        bytes if bytes.iter().all(|byte| *byte == 0) => Err(ApiError::PasswordEmpty),
        bytes if bytes.len() > PASSWORD_BYTES_MAX => Err(ApiError::PasswordTooLong),
        _ => Ok(()),
    }
}

/// Whether `hash` is that of `password`. It compares in constant time, and blocks the thread for as long as bcrypt takes.
pub fn matches_hash(password: &Secret, hash: &str) -> bool {
    bcrypt::verify(password.expose(), hash).unwrap_or(false)
}

/// An attempt to log in.
#[derive(Clone, Debug)]
pub struct Login {
    /// The name of the user, who may not exist.
    pub name: String,
    /// The password.
    pub password: Secret,
    /// Where it comes from, if known.
    pub address: Option<IpAddr>,
}

/// Hashes and compares passwords.
pub struct Passwords {
    hash_queue: Arc<BcryptQueue>,
    threads: AtomicUsize,
    threads_max: usize,
    key: CacheKey,
}

/// What requests share with the threads.
struct BcryptQueue {
    state: Mutex<BcryptQueueState>,
    changed: Condvar,
}

enum BcryptJob {
    Hash { password: Secret, cost: u32, reply: oneshot::Sender<String> },
    Verify { password: Secret, hash: Arc<str>, cache_key: CacheKey },
}

/// The queue, the cached comparisons, and the requests that wait for a result.
struct BcryptQueueState {
    queue: FairQueue<Option<IpAddr>, BcryptJob>,
    verified: VerifiedLoginCache,
    waiting: HashMap<CacheKey, Vec<VerifyWaiter>>,
    waiting_by_address: HashMap<Option<IpAddr>, usize>,
    waiting_count: usize,
    stopped: bool,
}

struct VerifyWaiter {
    address: Option<IpAddr>,
    reply: oneshot::Sender<bool>,
}

/// Digests of credentials that matched, in two halves by age.
#[derive(Default)]
struct VerifiedLoginCache {
    young: HashSet<CacheKey>,
    old: HashSet<CacheKey>,
}

impl Passwords {
    /// Uses up to `threads_max` threads, started on demand, and a queue of up to `queue_max` jobs.
    pub fn new(threads_max: usize, queue_max: usize) -> Self {
        let state = BcryptQueueState {
            queue: FairQueue::new(queue_max),
            verified: VerifiedLoginCache::default(),
            waiting: HashMap::new(),
            waiting_by_address: HashMap::new(),
            waiting_count: 0,
            stopped: false,
        };
        Self {
            hash_queue: Arc::new(BcryptQueue { state: Mutex::new(state), changed: Condvar::new() }),
            threads: AtomicUsize::new(0),
            threads_max,
            key: rand::random(),
        }
    }

    /// Returns the hash under which a password is stored. The work is two to the power of `cost`.
    pub async fn hash(&self, password: Secret, cost: u32) -> Result<String, BusyError> {
        let (reply, hash) = oneshot::channel();
        self.submit(&mut self.hash_queue.state.lock(), None, BcryptJob::Hash { password, cost, reply })?;
        hash.await.map_err(|_| BusyError)
    }

    /// Whether the password belongs to `stored_hash`. An invalid hash matches no password.
    pub async fn verify(&self, login: &Login, stored_hash: Arc<str>) -> Result<bool, BusyError> {
        let password = login.password.expose();
        let password = password.get(..PASSWORD_BYTES_MAX).unwrap_or(password);
        let cache_key = self.cache_key(&login.name, password, &stored_hash);
        let answer = {
            let mut state = self.hash_queue.state.lock();
            if state.verified.contains(&cache_key) {
                return Ok(true);
            }
            let own = state.waiting_by_address.get(&login.address).copied().unwrap_or_default();
            if own >= WAITING_MAX - state.waiting_count {
                return Err(BusyError);
            }
            // If the same comparison is already running, wait for its result.
            if !state.waiting.contains_key(&cache_key) {
                let password = Secret::new(password);
                self.submit(
                    &mut state,
                    login.address,
                    BcryptJob::Verify { password, hash: stored_hash, cache_key },
                )?;
            }
            state.add_waiter(cache_key, login.address)
        };
        answer.await.map_err(|_| BusyError)
    }

    /// Takes as long as for an existing user, so that the response time does not reveal which users exist.
    pub async fn verify_unknown_user(&self, login: &Login, cost: u32) -> Result<(), BusyError> {
        // The hash of an unknown password.
        const SALT_AND_HASH: &str = "XajjQvNhvvRt5GSeFk1xFeyqRrsxkhBkUiQeg0dt.xU1qD4aFDcga";
        self.verify(login, format!("$2a${cost:02}${SALT_AND_HASH}").into()).await.map(drop)
    }

    fn submit(
        &self,
        state: &mut BcryptQueueState,
        address: Option<IpAddr>,
        job: BcryptJob,
    ) -> Result<(), BusyError> {
        self.spawn_thread();
        if self.threads.load(Ordering::Relaxed) == 0 {
            return Err(BusyError);
        }
        state.queue.push(address, job).map_err(|_| BusyError)?;
        self.hash_queue.changed.notify_one();
        Ok(())
    }

    /// Starts another thread, up to the maximum.
    fn spawn_thread(&self) {
        let more = |count| (count < self.threads_max).then_some(count + 1);
        if self.threads.try_update(Ordering::Relaxed, Ordering::Relaxed, more).is_err() {
            return;
        }
        let hash_queue = Arc::clone(&self.hash_queue);
        let spawned = Builder::new().name("passwords".to_owned()).spawn(move || run_bcrypt_jobs(&hash_queue));
        if let Err(error) = spawned {
            self.threads.fetch_sub(1, Ordering::Relaxed);
            tracing::warn!(%error, "cannot start a thread for passwords");
        }
    }

    /// Depends on the name, since two requests that share a comparison are answered together. That would reveal whether
    /// both users do not exist.
    fn cache_key(&self, name: &str, password: &[u8], hash: &str) -> CacheKey {
        let mut digest = hmac::Context::with_key(&hmac::Key::new(hmac::HMAC_SHA256, &self.key));
        for part in [hash.as_bytes(), name.as_bytes()] {
            digest.update(&(part.len() as u64).to_be_bytes());
            digest.update(part);
        }
        digest.update(password);
        digest.sign().as_ref().try_into().expect("SHA-256 has 32 bytes")
    }
}

impl Drop for Passwords {
    fn drop(&mut self) {
        self.hash_queue.state.lock().stopped = true;
        self.hash_queue.changed.notify_all();
    }
}

fn run_bcrypt_jobs(hash_queue: &BcryptQueue) {
    // On Linux, this only applies to the current thread.
    let of_process = getpriority_process(Some(getpid()));
    if let Err(error) = of_process.and_then(|niceness| setpriority_process(None, niceness + NICENESS)) {
        tracing::debug!(%error, "the threads for passwords run at normal priority");
    }
    while let Some(job) = hash_queue.next_job() {
        match job {
            // The client may be gone.
            BcryptJob::Hash { reply, .. } if reply.is_closed() => {}
            BcryptJob::Hash { password, cost, reply } => {
                match bcrypt::hash_with_result(password.expose(), cost) {
                    Ok(parts) => drop(reply.send(parts.format_for_version(Version::TwoA))),
                    Err(error) => tracing::warn!(%error, "a password could not be hashed"),
                }
            }
            BcryptJob::Verify { password, hash, cache_key } => {
                let matches = matches_hash(&password, &hash);
                hash_queue.state.lock().notify_waiters(&cache_key, matches);
            }
        }
    }
}

impl BcryptQueue {
    /// Waits for the next job; `None` if there will be none.
    fn next_job(&self) -> Option<BcryptJob> {
        let mut state = self.state.lock();
        loop {
            if state.stopped {
                return None;
            }
            if let Some(job) = state.queue.pop() {
                return Some(job);
            }
            self.changed.wait(&mut state);
        }
    }
}

impl BcryptQueueState {
    fn add_waiter(&mut self, cache_key: CacheKey, address: Option<IpAddr>) -> oneshot::Receiver<bool> {
        let (reply, answer) = oneshot::channel();
        self.waiting.entry(cache_key).or_default().push(VerifyWaiter { address, reply });
        *self.waiting_by_address.entry(address).or_default() += 1;
        self.waiting_count += 1;
        answer
    }

    fn notify_waiters(&mut self, cache_key: &CacheKey, matches: bool) {
        if matches {
            self.verified.insert(*cache_key);
        }
        let waiting = self.waiting.remove(cache_key).unwrap_or_default();
        self.waiting_count -= waiting.len();
        for VerifyWaiter { address, reply } in waiting {
            if let Entry::Occupied(mut count) = self.waiting_by_address.entry(address) {
                *count.get_mut() -= 1;
                if *count.get() == 0 {
                    count.remove();
                }
            }
            let _ = reply.send(matches);
        }
    }
}

impl VerifiedLoginCache {
    fn contains(&self, cache_key: &CacheKey) -> bool {
        self.young.contains(cache_key) || self.old.contains(cache_key)
    }

    fn insert(&mut self, cache_key: CacheKey) {
        if self.young.len() >= VERIFIED_MAX / 2 {
            self.old = std::mem::take(&mut self.young);
        }
        self.young.insert(cache_key);
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    // The lowest possible cost.
    const MIN_COST: u32 = 4;

    fn login_with_password(password: &str) -> Login {
        Login { name: "ana".to_owned(), password: Secret::new(password), address: None }
    }

    #[tokio::test]
    async fn hash_matches_only_its_password() {
        let passwords = Passwords::new(1, 8);
        let hash = passwords.hash(Secret::new("open"), MIN_COST).await.expect("not busy");
        assert!(hash.starts_with("$2a$04$"), "{hash}");
        let hash: Arc<str> = hash.into();
        for _ in 0..2 {
            assert_eq!(passwords.verify(&login_with_password("open"), Arc::clone(&hash)).await, Ok(true));
            assert_eq!(passwords.verify(&login_with_password("Open"), Arc::clone(&hash)).await, Ok(false));
        }
        let again = passwords.hash(Secret::new("open"), MIN_COST).await.expect("not busy");
        assert_ne!(*again, *hash, "every hash has its own salt");
        assert_eq!(passwords.verify(&login_with_password("open"), "no hash".into()).await, Ok(false));
        // Created by Go's bcrypt.
        let of_go = "$2a$10$XajjQvNhvvRt5GSeFk1xFeyqRrsxkhBkUiQeg0dt.wU1qD4aFDcga";
        assert_eq!(passwords.verify(&login_with_password("allmine"), of_go.into()).await, Ok(true));
    }

    #[tokio::test]
    async fn stored_password_works_although_it_can_no_longer_be_set() {
        let passwords = Passwords::new(1, 8);
        for password in ["", "\0", &"p".repeat(76)] {
            assert!(check_new_password(&Secret::new(password)).is_err());
            let hash = bcrypt::hash(password, MIN_COST).expect("a hash");
            assert_eq!(passwords.verify(&login_with_password(password), hash.into()).await, Ok(true));
        }
    }

    #[tokio::test]
    async fn successful_verification_is_cached() {
        let passwords = Passwords::new(1, 8);
        let hash: Arc<str> = passwords.hash(Secret::new("open"), COST).await.expect("not busy").into();
        assert_eq!(passwords.verify(&login_with_password("open"), Arc::clone(&hash)).await, Ok(true));
        // A comparison runs on another thread, so only a cached result is there at the first poll.
        let credentials = login_with_password("open");
        let verified = std::pin::pin!(passwords.verify(&credentials, hash));
        let mut context = std::task::Context::from_waker(std::task::Waker::noop());
        assert_eq!(verified.poll(&mut context), std::task::Poll::Ready(Ok(true)));
    }

    #[tokio::test]
    async fn concurrent_identical_logins_share_one_comparison() {
        let passwords = Arc::new(Passwords::new(1, 1));
        let hash: Arc<str> = bcrypt::hash("open", MIN_COST).expect("a hash").into();
        let ask = |_| {
            let (passwords, hash) = (Arc::clone(&passwords), Arc::clone(&hash));
            tokio::spawn(async move { passwords.verify(&login_with_password("open"), hash).await })
        };
        let logins: Vec<_> = (0..500).map(ask).collect();
        for answer in logins {
            assert_eq!(answer.await.expect("no panic"), Ok(true));
        }
        assert_eq!(passwords.hash_queue.state.lock().waiting_count, 0);
    }

    /// Otherwise, a request for a known name would be answered later than one for an unknown name.
    #[tokio::test]
    async fn different_users_do_not_share_a_comparison() {
        let passwords = Passwords::new(1, 8);
        let other = Login { name: "ben".to_owned(), ..login_with_password("open") };
        let hash: Arc<str> = bcrypt::hash("open", MIN_COST).expect("a hash").into();
        assert_eq!(passwords.verify(&login_with_password("open"), Arc::clone(&hash)).await, Ok(true));
        assert_ne!(passwords.cache_key("ana", b"open", &hash), passwords.cache_key("ben", b"open", &hash));
        assert_eq!(passwords.verify(&other, hash).await, Ok(true));
    }

    #[tokio::test]
    async fn flooding_address_does_not_block_other_logins() {
        let passwords = Arc::new(Passwords::new(1, 8));
        let hash: Arc<str> = bcrypt::hash("open", MIN_COST).expect("a hash").into();
        let slow: Arc<str> = bcrypt::hash("open", COST).expect("a hash").into();
        let flood = |number: usize| {
            let (passwords, hash) = (Arc::clone(&passwords), Arc::clone(&slow));
            let address = Some(IpAddr::from([10, 0, 0, 1]));
            let login = Login { address, ..login_with_password(&number.to_string()) };
            tokio::spawn(async move { passwords.verify(&login, hash).await })
        };
        let logins: Vec<_> = (0..50).map(flood).collect();
        tokio::task::yield_now().await;
        assert_eq!(passwords.verify(&login_with_password("open"), hash).await, Ok(true));
        let mut refused = 0;
        for answer in logins {
            refused += usize::from(answer.await.expect("no panic") == Err(BusyError));
        }
        assert!(refused > 0);
    }

    #[tokio::test]
    async fn full_hash_queue_refuses_immediately() {
        let passwords = Arc::new(Passwords::new(1, 1));
        let hash = |number: usize| {
            let passwords = Arc::clone(&passwords);
            tokio::spawn(async move { passwords.hash(Secret::new(number.to_string()), COST).await })
        };
        let logins: Vec<_> = (0..50).map(hash).collect();
        let mut refused = 0;
        for answer in logins {
            refused += usize::from(answer.await.expect("no panic") == Err(BusyError));
        }
        // One is being hashed and one is queued; a few more get in when the first ones are done.
        assert!((40..50).contains(&refused), "{refused}");
        assert!(passwords.hash(Secret::new("later"), MIN_COST).await.is_ok(), "it works again afterwards");
    }

    #[test]
    fn verified_cache_evicts_oldest_entries() {
        let mut verified = VerifiedLoginCache::default();
        let cache_key = |number: usize| -> CacheKey {
            let mut cache_key = CacheKey::default();
            cache_key[..8].copy_from_slice(&number.to_be_bytes());
            cache_key
        };
        for number in 0..VERIFIED_MAX * 3 {
            verified.insert(cache_key(number));
            assert!(verified.young.len() + verified.old.len() <= VERIFIED_MAX);
        }
        assert!(verified.contains(&cache_key(VERIFIED_MAX * 3 - 1)) && !verified.contains(&cache_key(0)));
    }
}
