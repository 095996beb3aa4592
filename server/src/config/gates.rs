//! Feature gates, with etcd's names.
//!
//! All of etcd's gates are accepted, so that its command lines work. Only `InitialCorruptCheck`, `CompactHashCheck` and
//! `LeaseCheckpoint` have an effect.

use std::collections::BTreeMap;

/// A feature that can be enabled or disabled.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Gate {
    /// The health service reports a member as not serving while it is defragmented.
    StopGrpcServiceOnDefrag,
    /// A member compares its store with other members' before it serves.
    InitialCorruptCheck,
    /// Members compare hashes of compacted revisions.
    CompactHashCheck,
    /// An optimization in etcd's storage.
    TxnModeWriteWithSharedBuffer,
    /// The remaining time to live of a lease survives a change of leader.
    LeaseCheckpoint,
    /// The remaining time to live of a lease also survives restarts. Requires `LeaseCheckpoint`.
    LeaseCheckpointPersist,
    /// Connections to other members use the advertised address as their source.
    SetMemberLocalAddr,
    /// Keepalives are answered without a log entry.
    FastLeaseKeepAlive,
    /// Requests that keep the cluster running are processed first.
    PriorityRequest,
}

/// A gate as etcd defines it.
struct Definition {
    gate: Gate,
    name: &'static str,
    stage: &'static str,
    default: bool,
}

impl Definition {
    const fn alpha(gate: Gate, name: &'static str) -> Self {
        Self { gate, name, stage: "ALPHA", default: false }
    }

    const fn beta(gate: Gate, name: &'static str) -> Self {
        Self { gate, name, stage: "BETA", default: true }
    }
}

const GATES: [Definition; 9] = [
    Definition::alpha(Gate::StopGrpcServiceOnDefrag, "StopGRPCServiceOnDefrag"),
    Definition::alpha(Gate::InitialCorruptCheck, "InitialCorruptCheck"),
    Definition::alpha(Gate::CompactHashCheck, "CompactHashCheck"),
    Definition::beta(Gate::TxnModeWriteWithSharedBuffer, "TxnModeWriteWithSharedBuffer"),
    Definition::alpha(Gate::LeaseCheckpoint, "LeaseCheckpoint"),
    Definition::alpha(Gate::LeaseCheckpointPersist, "LeaseCheckpointPersist"),
    Definition::alpha(Gate::SetMemberLocalAddr, "SetMemberLocalAddr"),
    Definition::beta(Gate::FastLeaseKeepAlive, "FastLeaseKeepAlive"),
    Definition::alpha(Gate::PriorityRequest, "PriorityRequest"),
];
/// Group names that set every gate of a stage at once. A gate that is set individually keeps its own value.
const STAGES: [(&str, &str); 2] = [("AllAlpha", "ALPHA"), ("AllBeta", "BETA")];

/// The gates that were set.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct FeatureGates {
    set: BTreeMap<Gate, bool>,
    /// Gates set through a legacy (pre-3.6) etcd flag, with that flag's name.
    former: BTreeMap<Gate, (&'static str, bool)>,
}

impl FeatureGates {
    /// Parses `Name=true,Name=false`.
    ///
    /// # Errors
    /// Returns etcd's error message for an unknown gate or an invalid value.
    pub fn parse(text: &str) -> Result<Self, String> {
        // etcd's messages repeat pieces of the text, in which a credential is no longer recognized.
        if folkmoot_text::redact(text) != text {
            return Err("expected Name=true or Name=false, not a credential".into());
        }

        let mut named = BTreeMap::new();
        for part in text.split(',').filter(|part| !part.is_empty()) {
            let Some((name, value)) = part.split_once('=') else {
                return Err(format!("missing bool value for {}", part.trim()));
            };
            let name = name.trim();
            let value = value.trim();
            let on = parse_bool(value).ok_or_else(|| {
                format!("invalid value of {name}={value}, err: strconv.ParseBool: parsing {value:?}: invalid syntax")
            })?;
            named.insert(name, on);
        }

        let mut set = BTreeMap::new();
        for (name, on) in named {
            if let Some(known) = GATES.iter().find(|known| known.name == name) {
                set.insert(known.gate, on);
            } else if let Some((_, stage)) = STAGES.iter().find(|(known, _)| *known == name) {
                for known in GATES.iter().filter(|known| known.stage == *stage) {
                    // Stage names sort before gate names, so an individual setting is applied later and wins.
                    set.insert(known.gate, on);
                }
            } else {
                return Err(format!("unrecognized feature gate: {name}"));
            }
        }
        Ok(Self { set, former: BTreeMap::new() })
    }

    /// Replaces the gates with those parsed from `text`. Gates set by [`Self::set_by_former_flag`] are kept.
    ///
    /// # Errors
    /// As [`Self::parse`].
    pub fn set_from(&mut self, text: &str) -> Result<(), String> {
        self.set = Self::parse(text)?.set;
        Ok(())
    }

    /// Sets a gate through its legacy (pre-3.6) etcd flag, such as `experimental-initial-corrupt-check`.
    pub fn set_by_former_flag(&mut self, flag: &'static str, gate: Gate, on: bool) {
        self.former.insert(gate, (flag, on));
    }

    /// Returns a gate's configured value, whether set by name, by stage or by legacy flag; `None` if it was not set.
    pub fn given(&self, gate: Gate) -> Option<bool> {
        self.set.get(&gate).copied().or_else(|| self.former.get(&gate).map(|(_, on)| *on))
    }

    /// Checks that no gate was set both by its name and by its legacy flag.
    ///
    /// # Errors
    /// Returns etcd's error message, which names the conflicting flags.
    pub(super) fn check_spellings(&self) -> Result<(), String> {
        let is_set_twice = |gate| self.set.contains_key(&gate) && self.former.contains_key(&gate);
        let Some(Definition { gate, name, .. }) = GATES.iter().find(|known| is_set_twice(known.gate)) else {
            return Ok(());
        };

        let (flag, _is_enabled) = self.former[gate];
        Err(format!(
            "cannot specify both flags: --{flag}=(true|false) and --feature-gates={name}=(true|false) at the same \
             time, please just use --feature-gates={name}=(true|false)"
        ))
    }

    /// Returns `(name, stage, enabled)` for every gate, sorted by name. As in etcd, the list includes `AllAlpha` and
    /// `AllBeta`, which always show as disabled.
    pub fn states(&self) -> Vec<(&'static str, &'static str, bool)> {
        let gates = GATES.iter().map(|known| (known.name, known.stage, self.is_on(known.gate)));
        let stages = STAGES.iter().map(|(name, stage)| (*name, *stage, false));
        let mut states: Vec<_> = stages.chain(gates).collect();
        states.sort_unstable();
        states
    }

    /// Returns whether a gate is enabled.
    pub fn is_on(&self, gate: Gate) -> bool {
        let default = GATES.iter().any(|known| known.gate == gate && known.default);
        self.given(gate).unwrap_or(default)
    }
}

/// Parses a boolean as Go does.
pub fn parse_bool(text: &str) -> Option<bool> {
    match text {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Some(true),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Some(false),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gates_that_are_not_named_have_their_defaults() {
        let gates = FeatureGates::parse("").expect("nothing");
        assert_eq!(gates, FeatureGates::default());
        assert!(!gates.is_on(Gate::InitialCorruptCheck));
        assert!(gates.is_on(Gate::FastLeaseKeepAlive));
    }

    #[test]
    fn gates_are_set_by_name() {
        let gates = FeatureGates::parse("InitialCorruptCheck=T, FastLeaseKeepAlive = 0,").expect("reads");
        assert!(gates.is_on(Gate::InitialCorruptCheck));
        assert!(!gates.is_on(Gate::FastLeaseKeepAlive));
        assert_eq!(gates.given(Gate::CompactHashCheck), None);
        let states = gates.states();
        assert_eq!(states[0], ("AllAlpha", "ALPHA", false));
        assert!(states.contains(&("InitialCorruptCheck", "ALPHA", true)));
        assert!(states.contains(&("FastLeaseKeepAlive", "BETA", false)) && states.len() == 11);
    }

    #[test]
    fn an_explicit_gate_overrides_all_alpha_in_either_order() {
        for text in ["AllAlpha=true,CompactHashCheck=false", "CompactHashCheck=false,AllAlpha=true"] {
            let gates = FeatureGates::parse(text).expect("reads");
            assert!(gates.is_on(Gate::InitialCorruptCheck));
            assert!(!gates.is_on(Gate::CompactHashCheck));
        }
        let gates = FeatureGates::parse("AllBeta=false").expect("reads");
        assert!(!gates.is_on(Gate::FastLeaseKeepAlive));
        assert!(!gates.is_on(Gate::InitialCorruptCheck));
    }

    #[test]
    fn a_gate_is_set_by_its_name_or_its_former_flag_but_not_by_both() {
        let mut gates = FeatureGates::default();
        gates.set_by_former_flag("experimental-initial-corrupt-check", Gate::InitialCorruptCheck, true);
        gates.set_from("CompactHashCheck=true").expect("reads");
        assert!(gates.is_on(Gate::InitialCorruptCheck) && gates.is_on(Gate::CompactHashCheck));
        gates.check_spellings().expect("each is set once");
        gates.set_from("InitialCorruptCheck=true").expect("reads");
        let refusal = gates.check_spellings().expect_err("is set twice");
        assert!(
            refusal
                .starts_with("cannot specify both flags: --experimental-initial-corrupt-check=(true|false)"),
            "{refusal}"
        );
    }

    #[test]
    fn all_gates_and_no_others_are_known() {
        for Definition { gate, name, default, .. } in GATES {
            assert_eq!(FeatureGates::default().is_on(gate), default, "{name}");
            let gates = FeatureGates::parse(&format!("{name}={}", !default)).expect(name);
            assert_eq!(gates.is_on(gate), !default, "{name}");
            // The parser relies on this order.
            assert!(STAGES.iter().all(|(stage, _)| *stage < name));
        }
        let refusal = |text| FeatureGates::parse(text).expect_err("is refused");
        assert_eq!(refusal("X=true"), "unrecognized feature gate: X");
        assert_eq!(refusal("InitialCorruptCheck"), "missing bool value for InitialCorruptCheck");
        assert_eq!(
            refusal("InitialCorruptCheck=yes"),
            "invalid value of InitialCorruptCheck=yes, err: strconv.ParseBool: parsing \"yes\": invalid syntax"
        );
    }
}
