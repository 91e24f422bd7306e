//! How close a database is to its quota. Each threshold is reported once, until the size has dropped well below it.

/// How far the size has to drop below a threshold before that is reported again, in percent of the quota. Otherwise, a
/// size close to a threshold would be reported again and again.
const HYSTERESIS_PERCENT: u64 = 5;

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

    /// The threshold that follows this one at a new size. It falls only if the size is well below it.
    pub(crate) fn next(self, bytes: u64, quota: u64) -> Self {
        let thresholds = [Self::Full, Self::Urgent, Self::Warning];
        let now = thresholds
            .into_iter()
            .find(|threshold| reaches(bytes, quota, threshold.percent()))
            .unwrap_or(Self::Low);
        let keeps = |threshold: &Self| {
            *threshold > now
                && *threshold <= self
                && reaches(bytes, quota, threshold.percent() - HYSTERESIS_PERCENT)
        };
        thresholds.into_iter().find(keeps).unwrap_or(now)
    }
}

/// Whether `bytes` are at least this percentage of the quota.
pub(crate) fn reaches(bytes: u64, quota: u64, percent: u64) -> bool {
    u128::from(bytes) * 100 >= u128::from(quota) * u128::from(percent)
}
