//! A measured figure and its target.

use serde::{Deserialize, Serialize};

/// The target for a figure.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Goal {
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
    pub(crate) wanted: Goal,
}

impl Measurement {
    /// Creates a figure.
    pub(crate) fn new(name: &str, value: f64, wanted: Goal) -> Self {
        Self { name: name.to_owned(), value, wanted }
    }

    /// Whether our `value` reaches the target, compared with the other system's value. `None` if there is no target.
    pub(crate) fn meets_goal(value: f64, wanted: Goal, other: Option<f64>) -> Option<bool> {
        match wanted {
            Goal::Less | Goal::More => None,
            Goal::Times(times) => Some(value >= times * other?),
            Goal::Part(part) => Some(value * part <= other?),
        }
    }
}

impl Goal {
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
    fn goal_is_reached_at_its_exact_limit() {
        let cases = [
            (30.0, Goal::Times(3.0), Some(10.0), Some(true)),
            (29.9, Goal::Times(3.0), Some(10.0), Some(false)),
            (2.0, Goal::Part(5.0), Some(10.0), Some(true)),
            (2.1, Goal::Part(5.0), Some(10.0), Some(false)),
            (1.0, Goal::Times(3.0), None, None),
            (1.0, Goal::Less, Some(2.0), None),
        ];
        for (value, wanted, other, expect) in cases {
            assert_eq!(Measurement::meets_goal(value, wanted, other), expect, "{value} {wanted:?}");
        }
    }
}
