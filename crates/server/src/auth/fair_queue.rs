//! A bounded queue that serves everybody in turn, so that nobody can keep the others from being served.
//!
//! INVARIANT: nobody has more places than are free. So there is always a place for somebody new.

use std::collections::{HashMap, VecDeque};
use std::hash::Hash;

/// Items by who has queued them.
pub(crate) struct FairQueue<K, T> {
    /// The items of everybody who has any.
    queues: HashMap<K, VecDeque<T>>,
    /// Who is served next.
    order: VecDeque<K>,
    count: usize,
    count_max: usize,
}

/// Somebody has used up his places.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct QueueFull;

impl<K: Clone + Eq + Hash, T> FairQueue<K, T> {
    pub(crate) fn new(count_max: usize) -> Self {
        Self { queues: HashMap::new(), order: VecDeque::new(), count: 0, count_max }
    }

    pub(crate) fn push(&mut self, who: K, item: T) -> Result<(), QueueFull> {
        let own = self.queues.get(&who).map_or(0, VecDeque::len);
        if own >= self.count_max.saturating_sub(self.count) {
            return Err(QueueFull);
        }
        if own == 0 {
            self.order.push_back(who.clone());
        }
        self.queues.entry(who).or_default().push_back(item);
        self.count += 1;
        Ok(())
    }

    pub(crate) fn pop(&mut self) -> Option<T> {
        let who = self.order.pop_front()?;
        let line = self.queues.get_mut(&who)?;
        let item = line.pop_front()?;
        self.count -= 1;
        if line.is_empty() {
            self.queues.remove(&who);
        } else {
            self.order.push_back(who);
        }
        Some(item)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flooding_key_gets_half_and_keys_are_served_in_turn() {
        let mut turns = FairQueue::new(8);
        let entered = (0..20).filter(|number| turns.push('a', *number).is_ok()).count();
        assert_eq!(entered, 4);
        assert_eq!(
            [turns.push('b', 100), turns.push('b', 101), turns.push('b', 102)],
            [Ok(()), Ok(()), Err(QueueFull)]
        );
        assert_eq!(turns.push('c', 200), Ok(()));
        let served: Vec<i32> = std::iter::from_fn(|| turns.pop()).collect();
        assert_eq!(served, [0, 100, 200, 1, 101, 2, 3]);
        assert_eq!(turns.push('a', 7), Ok(()));
        assert_eq!((turns.pop(), turns.pop()), (Some(7), None));
    }
}
