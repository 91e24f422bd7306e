//! A measured figure and its target.

use serde::{Deserialize, Serialize};

/// The target for a figure.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum PerformanceGoal {
    /// No target; lower is better.
    Less,
    /// No target; higher is better.
    More,
    /// At least this many times the other system's value.
    Times(f64),
    /// At most the other system's value divided by this.
    Part(f64),
}

/// A named figure.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Measurement {
    /// The name, with the unit at the end.
    pub(crate) name: String,
    /// The measured value.
    pub(crate) value: f64,
    /// The target.
    pub(crate) wanted: PerformanceGoal,
}

impl Measurement {
    /// Creates a figure.
    pub(crate) fn new(name: &str, value: f64, wanted: PerformanceGoal) -> Self {
        Self { name: name.to_owned(), value, wanted }
    }

    /// Whether our `value` reaches the target, compared with the other system's value. `None` if there is no target.
    pub(crate) fn meets_goal(value: f64, wanted: PerformanceGoal, other: Option<f64>) -> Option<bool> {
        match wanted {
            PerformanceGoal::Less | PerformanceGoal::More => None,
            PerformanceGoal::Times(times) => Some(value >= times * other?),
            PerformanceGoal::Part(part) => Some(value * part <= other?),
        }
    }
}

impl PerformanceGoal {
    /// A short text for the target.
    pub(crate) fn text(self) -> String {
        match self {
            Self::Less | Self::More => String::new(),
            Self::Times(times) => format!(">= {times}x"),
            Self::Part(part) => format!("<= 1/{part}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn measurement_equal_to_target_ratio_meets_goal() {
        let cases = [
            (30.0, PerformanceGoal::Times(3.0), Some(10.0), Some(true)),
            (29.9, PerformanceGoal::Times(3.0), Some(10.0), Some(false)),
            (2.0, PerformanceGoal::Part(5.0), Some(10.0), Some(true)),
            (2.1, PerformanceGoal::Part(5.0), Some(10.0), Some(false)),
            (1.0, PerformanceGoal::Times(3.0), None, None),
            (1.0, PerformanceGoal::Less, Some(2.0), None),
        ];
        for (value, wanted, other, expect) in cases {
            assert_eq!(Measurement::meets_goal(value, wanted, other), expect, "{value} {wanted:?}");
        }
    }
}
