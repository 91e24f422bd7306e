//! How close a database is to its quota. Each threshold is reported once, until the size has dropped well below it.

/// How far the size has to drop below a threshold before that is reported again, in percent of the quota. Otherwise, a
/// size close to a threshold would be reported again and again.
const HYSTERESIS_PERCENT: u64 = 5;
/// Below this percentage of the quota, there is enough space again.
const ENOUGH_SPACE_PERCENT: u64 = 90;

/// The thresholds that a size can reach.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Threshold {
    /// None.
    Low,
    /// 80 %.
    Warning,
    /// 95 %.
    Urgent,
    /// 100 %.
    Full,
}

impl Threshold {
    /// The threshold in percent of the quota.
    fn percent(self) -> u64 {
        match self {
            Self::Low => 0,
            Self::Warning => 80,
            Self::Urgent => 95,
            Self::Full => 100,
        }
    }
}

/// The result of a check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct QuotaStatus {
    /// A threshold that was reached and has not been reported yet.
    pub reached: Option<Threshold>,
    /// Whether there is enough space, and not only for a moment.
    pub has_room: bool,
}

/// The size of a database, compared with its quota.
#[derive(Debug)]
pub struct QuotaMonitor {
    quota_bytes: u64,
    threshold: Threshold,
}

impl QuotaMonitor {
    /// For a database whose size has not been checked yet.
    pub fn new(quota_bytes: u64) -> Self {
        Self { quota_bytes, threshold: Threshold::Low }
    }

    /// Whether the quota was reached, and the size has not fallen well below it since.
    pub fn is_full(&self) -> bool {
        self.threshold == Threshold::Full
    }

    /// Checks a size.
    pub fn check_size(&mut self, bytes: u64) -> QuotaStatus {
        let quota = self.quota_bytes;
        let reaches = |percent: u64| u128::from(bytes) * 100 >= u128::from(quota) * u128::from(percent);
        let thresholds = [Threshold::Full, Threshold::Urgent, Threshold::Warning];
        let now =
            thresholds.into_iter().find(|threshold| reaches(threshold.percent())).unwrap_or(Threshold::Low);
        let before = self.threshold;
        let keeps = |threshold: &Threshold| {
            *threshold > now && *threshold <= before && reaches(threshold.percent() - HYSTERESIS_PERCENT)
        };
        self.threshold = thresholds.into_iter().find(keeps).unwrap_or(now);
        QuotaStatus { reached: (now > before).then_some(now), has_room: !reaches(ENOUGH_SPACE_PERCENT) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn threshold_is_reported_once_until_size_drops_well_below() {
        let mut monitor = QuotaMonitor::new(1000);
        for (bytes, reached, has_room) in [
            (0, None, true),
            (799, None, true),
            (800, Some(Threshold::Warning), true),
            (790, None, true),
            (810, None, true),
            (950, Some(Threshold::Urgent), false),
            (949, None, false),
            (951, None, false),
            (1000, Some(Threshold::Full), false),
            (996, None, false),
            (2000, None, false),
            (949, None, false),
            (1000, Some(Threshold::Full), false),
            (899, None, true),
            (960, Some(Threshold::Urgent), false),
            (100, None, true),
            (1000, Some(Threshold::Full), false),
            (100, None, true),
            (800, Some(Threshold::Warning), true),
        ] {
            assert_eq!(monitor.check_size(bytes), QuotaStatus { reached, has_room }, "{bytes}");
        }
    }
}
