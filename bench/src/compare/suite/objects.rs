//! The keys and values of the Kubernetes suite and of the size run.
//!
//! INVARIANT: a key is a function of the object's number, and a value of that number and the key's version. So every
//! pair in a response or an event can be checked on its own, and no values are stored.

use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use proto::mvccpb::KeyValue;

use crate::values::value_pool;
use crate::workload::Rng;

/// The resources of permanent objects.
const RESOURCES: [&str; 4] = ["pods", "configmaps", "replicasets", "services/endpoints"];
/// The resource of objects that have a lease.
const EVENTS: &str = "events";
/// Number of objects of one resource in one namespace: three pages of a list.
const COLLECTION_OBJECTS: u64 = 1500;
const NUMBER_DIGITS: usize = 9;
const VALUE_BYTES_MIN: usize = 1000;
const VALUE_BYTES_MAX: usize = 20_000;
/// The mean of sizes that are distributed evenly on a logarithmic scale: (max - min) / ln(max / min).
const VALUE_BYTES_MEAN: u64 = 6342;
/// Values are parts of a pool that is much larger than a block of any store.
const POOL_BYTES: usize = 16 << 20;
/// The repeated part of values. Each phrase is followed by `RANDOM_BYTES` that cannot be compressed.
const PHRASES: [&str; 8] = [
    r#""metadata":{"labels":{"app.kubernetes.io/name":""#,
    r#""f:spec":{"f:containers":{"k:{\"name\":\""#,
    r#""image":"registry.example.com/platform/service@sha256:"#,
    r#""resources":{"limits":{"cpu":"500m","memory":"#,
    r#""volumeMounts":[{"mountPath":"/var/run/secrets/"#,
    r#""ownerReferences":[{"apiVersion":"apps/v1","uid":""#,
    r#""conditions":[{"type":"Ready","lastTransitionTime":""#,
    r#""terminationMessagePath":"/dev/termination-log","#,
];
const RANDOM_BYTES: usize = 16;

/// All objects. Numbers below `count` are permanent objects; higher ones are events.
pub(super) struct ObjectGenerator {
    pub(super) count: u64,
    /// The size of all values, if they have the same.
    value_bytes: Option<usize>,
    pool: Bytes,
}

impl ObjectGenerator {
    /// Objects whose values have about `bytes` in total.
    pub(super) fn new(bytes: u64) -> Self {
        let mut random = Rng(1);
        let mut pool = Vec::new();
        while pool.len() < POOL_BYTES + VALUE_BYTES_MAX {
            pool.extend_from_slice(PHRASES[random.next_below(PHRASES.len() as u64) as usize].as_bytes());
            for _ in 0..RANDOM_BYTES / size_of::<u64>() {
                pool.extend_from_slice(&random.next_below(u64::MAX).to_le_bytes());
            }
        }
        Self { count: (bytes / VALUE_BYTES_MEAN).max(1), value_bytes: None, pool: pool.into() }
    }

    /// `count` objects whose values have `value_bytes` each, and compress to half.
    pub(super) fn with_value_size(count: u64, value_bytes: usize) -> Self {
        let pool = value_pool(&mut Rng(1), POOL_BYTES + value_bytes, true).into();
        Self { count, value_bytes: Some(value_bytes), pool }
    }

    /// The key prefixes of all resources.
    pub(super) fn resource_prefixes() -> impl Iterator<Item = String> {
        RESOURCES.into_iter().chain([EVENTS]).map(|resource| format!("/registry/{resource}"))
    }

    /// The key prefix of the resource and namespace of an object.
    pub(super) fn collection_prefix(&self, number: u64) -> String {
        let collection = (number / COLLECTION_OBJECTS) as usize;
        let resource = if number < self.count { RESOURCES[collection % RESOURCES.len()] } else { EVENTS };
        format!("/registry/{resource}/production-tenant-{:05}", collection / RESOURCES.len())
    }

    /// The permanent objects with the prefix of `number`, in the order of their keys.
    pub(super) fn collection_range(&self, number: u64) -> std::ops::Range<u64> {
        let first = number - number % COLLECTION_OBJECTS;
        first..self.count.min(first + COLLECTION_OBJECTS)
    }

    pub(super) fn key(&self, number: u64) -> Bytes {
        format!(
            "{}/checkout-service-backend-7d9f8c6b54-{number:0NUMBER_DIGITS$}",
            self.collection_prefix(number)
        )
        .into()
    }

    /// An object keeps its size, and changes its content with each version.
    pub(super) fn value(&self, number: u64, version: i64) -> Bytes {
        let mut random = Rng(number);
        let exponent = random.next_below(1000) as f64 / 1000.0;
        let ratio = VALUE_BYTES_MAX as f64 / VALUE_BYTES_MIN as f64;
        let size =
            self.value_bytes.unwrap_or_else(|| (VALUE_BYTES_MIN as f64 * ratio.powf(exponent)) as usize);
        let at = Rng(random.next_below(u64::MAX) ^ version as u64).next_below(POOL_BYTES as u64) as usize;
        self.pool.slice(at..at + size)
    }

    /// Checks that `pair` has the value of its key and version; returns the number of the object.
    pub(super) fn check_value(&self, pair: &KeyValue) -> Result<u64> {
        let digits = pair.key.last_chunk::<NUMBER_DIGITS>().and_then(|digits| str::from_utf8(digits).ok());
        let number = digits.and_then(|digits| digits.parse().ok()).context("an unknown key")?;
        ensure!(pair.key == self.key(number), "object {number} has a wrong key");
        let version = pair.version;
        ensure!(
            pair.value == self.value(number, version),
            "version {version} of object {number} has a wrong value"
        );
        Ok(number)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_have_1_to_20_kb_and_add_up_to_the_requested_size() {
        let objects = ObjectGenerator::new(200_000_000);
        let sizes: Vec<usize> = (0..objects.count).map(|number| objects.value(number, 1).len()).collect();
        assert!(sizes.iter().all(|size| (1000..=20_000).contains(size)));
        assert!(sizes.iter().sum::<usize>().abs_diff(200_000_000) < 4_000_000);
    }

    #[test]
    fn collection_has_one_prefix_and_sorted_keys() {
        let objects = ObjectGenerator::new(VALUE_BYTES_MEAN * 2000);
        assert_eq!((objects.collection_range(7), objects.collection_range(1999)), (0..1500, 1500..2000));
        assert!(objects.collection_range(7).map(|number| objects.key(number)).is_sorted());
        assert_eq!(objects.collection_prefix(0), objects.collection_prefix(1499));
        assert_ne!(objects.collection_prefix(1499), objects.collection_prefix(1500));
        assert!(objects.collection_prefix(2000).starts_with("/registry/events/"));
    }

    #[test]
    fn value_check_rejects_value_of_another_version() {
        let objects = ObjectGenerator::new(1_000_000);
        let pair =
            KeyValue { key: objects.key(7), value: objects.value(7, 2), version: 2, ..KeyValue::default() };
        assert_eq!(objects.check_value(&pair).expect("the right value"), 7);
        assert!(objects.check_value(&KeyValue { version: 3, ..pair }).is_err());
    }
}
