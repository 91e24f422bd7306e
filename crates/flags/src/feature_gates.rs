//! `--feature-gates`, the flag for optional features since etcd 3.6. Gates that exist in Kvorum are equivalent to a
//! flag with an older name; the others are accepted and have no effect.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::settings::Settings;
use crate::values::{parse_bool, parse_duration};

/// The maturity of a feature in etcd.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum MaturityStage {
    Alpha,
    Beta,
}

struct Gate {
    name: &'static str,
    stage: MaturityStage,
    default: bool,
}

const fn alpha_gate(name: &'static str) -> Gate {
    Gate { name, stage: MaturityStage::Alpha, default: false }
}

const fn beta_gate(name: &'static str) -> Gate {
    Gate { name, stage: MaturityStage::Beta, default: true }
}

/// The gates of etcd 3.6 and 3.7, sorted by name.
const GATES: [Gate; 9] = [
    alpha_gate("CompactHashCheck"),
    beta_gate("FastLeaseKeepAlive"),
    alpha_gate("InitialCorruptCheck"),
    Gate { default: true, ..alpha_gate("LeaseCheckpoint") },
    alpha_gate("LeaseCheckpointPersist"),
    alpha_gate("PriorityRequest"),
    alpha_gate("SetMemberLocalAddr"),
    alpha_gate("StopGRPCServiceOnDefrag"),
    beta_gate("TxnModeWriteWithSharedBuffer"),
];

/// Names that stand for all gates of a stage.
const STAGE_NAMES: [(&str, MaturityStage); 2] =
    [("AllAlpha", MaturityStage::Alpha), ("AllBeta", MaturityStage::Beta)];

/// The state of a gate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GateState {
    /// The name.
    pub name: &'static str,
    /// `ALPHA` or `BETA`.
    pub stage: &'static str,
    /// Whether the feature is enabled.
    pub is_open: bool,
}

/// The shortest time between two corruption checks that follow a compaction, if those are enabled.
pub fn compact_hash_check_interval(settings: &Settings, gates: &Gates) -> Option<Duration> {
    let flag = parse_bool(settings.value("experimental-compact-hash-check-enabled"));
    let is_enabled = gates.is_enabled("CompactHashCheck") || flag == Some(true);
    parse_duration(settings.value("compact-hash-check-time")).filter(|_| is_enabled)
}

/// The parsed value of `--feature-gates`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Gates {
    given: BTreeMap<String, bool>,
}

impl Gates {
    /// Parses `A=true,B=false`. Errors have the wording of the feature gate library that etcd uses.
    pub fn read(value: &str) -> Result<Self, String> {
        let mut given = BTreeMap::new();
        for pair in value.split(',').map(str::trim).filter(|pair| !pair.is_empty()) {
            let (name, value) =
                pair.split_once('=').ok_or_else(|| format!("missing bool value for {pair}"))?;
            let (name, value) = (name.trim(), value.trim());
            let is_open = parse_bool(value).ok_or_else(|| {
                format!("invalid value of {name}={value}, err: strconv.ParseBool: parsing {value:?}: invalid syntax")
            })?;
            let is_known = GATES.iter().any(|gate| gate.name == name)
                || STAGE_NAMES.iter().any(|(of_stage, _)| *of_stage == name);
            if !is_known {
                return Err(format!("unrecognized feature gate: {name}"));
            }
            given.insert(name.to_owned(), is_open);
        }
        Ok(Self { given })
    }

    /// Whether this gate itself was set, not only its stage.
    pub fn is_set_explicitly(&self, name: &str) -> bool {
        self.given.contains_key(name)
    }

    /// Whether a feature is enabled.
    pub fn is_enabled(&self, name: &str) -> bool {
        GATES.iter().find(|gate| gate.name == name).is_some_and(|gate| self.effective_value(gate))
    }

    /// The states of all gates.
    pub fn states(&self) -> impl Iterator<Item = GateState> {
        GATES.iter().map(|gate| GateState {
            name: gate.name,
            stage: if gate.stage == MaturityStage::Alpha { "ALPHA" } else { "BETA" },
            is_open: self.effective_value(gate),
        })
    }

    /// The gates that were changed from their default, and that nothing here reads.
    pub fn ignored_gates(&self) -> impl Iterator<Item = &'static str> {
        const UNUSED: [&str; 4] = [
            "FastLeaseKeepAlive",
            "PriorityRequest",
            "StopGRPCServiceOnDefrag",
            "TxnModeWriteWithSharedBuffer",
        ];
        GATES
            .iter()
            .filter(|gate| UNUSED.contains(&gate.name) && self.effective_value(gate) != gate.default)
            .map(|gate| gate.name)
    }

    /// The value that was set for this gate or for its stage.
    pub fn given_value(&self, name: &str) -> Option<bool> {
        let gate = GATES.iter().find(|gate| gate.name == name)?;
        let of_stage = STAGE_NAMES.iter().filter(|(_, stage)| *stage == gate.stage).map(|(name, _)| *name);
        [gate.name].into_iter().chain(of_stage).find_map(|name| self.given.get(name)).copied()
    }

    fn effective_value(&self, gate: &Gate) -> bool {
        self.given_value(gate.name).unwrap_or(gate.default)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_error(value: &str) -> String {
        Gates::read(value).expect_err("invalid")
    }

    #[test]
    fn gate_takes_own_value_then_its_stage_then_default() {
        let gates = Gates::read("LeaseCheckpoint=true, FastLeaseKeepAlive=false").expect("valid");
        assert!(gates.is_enabled("LeaseCheckpoint") && !gates.is_enabled("LeaseCheckpointPersist"));
        assert!(!gates.is_enabled("FastLeaseKeepAlive") && gates.is_enabled("TxnModeWriteWithSharedBuffer"));
        let gates = Gates::read("LeaseCheckpoint=false,AllAlpha=true,AllBeta=f").expect("valid");
        assert!(!gates.is_enabled("LeaseCheckpoint") && gates.is_enabled("InitialCorruptCheck"));
        assert!(!gates.is_enabled("FastLeaseKeepAlive"));
        assert_eq!(Gates::read("").expect("an empty value is valid"), Gates::default());
    }

    #[test]
    fn unknown_gate_or_bad_value_is_refused() {
        assert_eq!(parse_error("Nope=true"), "unrecognized feature gate: Nope");
        assert_eq!(parse_error("LeaseCheckpoint"), "missing bool value for LeaseCheckpoint");
        assert!(parse_error("LeaseCheckpoint=maybe").starts_with("invalid value of LeaseCheckpoint=maybe"));
    }
}
