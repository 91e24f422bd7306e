//! A bounded queue that serves its keys round-robin, so that no key can starve the others.
//!
//! INVARIANT: a key gets another slot only while it has fewer than are free. So slots remain for new keys.

use std::collections::{HashMap, VecDeque};
use std::hash::Hash;

/// Items by key.
pub(crate) struct FairQueue<K, T> {
    /// The items of each key that has any.
    queues: HashMap<K, VecDeque<T>>,
    /// The order in which the keys are served.
    order: VecDeque<K>,
    count: usize,
    count_max: usize,
}

/// The key has used up its share of the queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct QueueFull;

impl<K: Clone + Eq + Hash, T> FairQueue<K, T> {
    pub(crate) fn new(count_max: usize) -> Self {
        Self { queues: HashMap::new(), order: VecDeque::new(), count: 0, count_max }
    }

    pub(crate) fn push(&mut self, key: K, item: T) -> Result<(), QueueFull> {
        let own = self.queues.get(&key).map_or(0, VecDeque::len);
        if own >= self.count_max.saturating_sub(self.count) {
            return Err(QueueFull);
        }
        if own == 0 {
            self.order.push_back(key.clone());
        }
        self.queues.entry(key).or_default().push_back(item);
        self.count += 1;
        Ok(())
    }

    pub(crate) fn pop(&mut self) -> Option<T> {
        let key = self.order.pop_front()?;
        let queue = self.queues.get_mut(&key)?;
        let item = queue.pop_front()?;
        self.count -= 1;
        if queue.is_empty() {
            self.queues.remove(&key);
        } else {
            self.order.push_back(key);
        }
        Some(item)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_key_fills_at_most_half_the_queue_and_keys_are_served_round_robin() {
        let mut queue = FairQueue::new(8);
        let entered = (0..20).filter(|number| queue.push('a', *number).is_ok()).count();
        assert_eq!(entered, 4);
        assert_eq!(
            [queue.push('b', 100), queue.push('b', 101), queue.push('b', 102)],
            [Ok(()), Ok(()), Err(QueueFull)]
        );
        assert_eq!(queue.push('c', 200), Ok(()));
        let served: Vec<i32> = std::iter::from_fn(|| queue.pop()).collect();
        assert_eq!(served, [0, 100, 200, 1, 101, 2, 3]);
        assert_eq!(queue.push('a', 7), Ok(()));
        assert_eq!((queue.pop(), queue.pop()), (Some(7), None));
    }
}
