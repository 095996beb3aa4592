//! Decides which expired instances stay in use (R-18, decision 76). Performs no I/O.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use bytes::Bytes;

use super::instance::Instance;
use super::layout::Layout;
use crate::history::KeyChange;
use crate::kv::KeyValue;
use crate::table::ENTRY_BYTES;

/// Assumed for a record that states no TTL, like those of other clients.
const TTL_UNKNOWN: Duration = Duration::from_secs(15);
/// A longer TTL counts as this one, which bounds the history that a decision needs.
pub(super) const TTL_MAX: Duration = Duration::from_secs(300);

/// What a change means for the callers of a service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Effect {
    /// The instance takes calls afterwards.
    Serving,
    /// It took calls, and its lease has run out. It may still work.
    Expired,
    /// It took calls, and is known to have stopped.
    Stopped,
    /// It took no calls before, and takes none afterwards.
    Idle,
}

/// One change of an instance.
#[derive(Clone, Debug)]
pub(super) struct Step {
    effect: Effect,
    /// Has the revision of the change. Only an expiry has a value, which is the last one.
    pub record: KeyValue,
    address: String,
    /// See [`Instance::sockets`].
    pub sockets: Vec<String>,
    ttl: Duration,
    time_ms: i64,
}

impl Step {
    /// Returns `None` if the key is an instance neither before nor after the change.
    pub fn of(layout: &Layout, change: &KeyChange) -> Option<Self> {
        let record = |value: &[u8]| KeyValue {
            // A slice would keep the whole response in memory.
            key: Bytes::copy_from_slice(&change.key),
            value: Bytes::copy_from_slice(value),
            create_revision: change.create_revision,
            mod_revision: change.revision,
            version: 0,
            lease: change.lease,
        };
        let before = change.previous.as_deref().and_then(|value| layout.read(&record(value)));
        let after = change.value.as_deref().and_then(|value| layout.read(&record(value)));

        let effect = if after.as_ref().is_some_and(Instance::takes_calls) {
            Effect::Serving
        } else if !before.as_ref().is_some_and(Instance::takes_calls) {
            Effect::Idle
        } else if change.revision_meta.is_silent_expiry() {
            Effect::Expired
        } else {
            Effect::Stopped
        };

        let instance = after.or(before)?;
        let last_value = change.previous.as_deref().filter(|_| effect == Effect::Expired);
        let ttl = if instance.ttl == 0 { TTL_UNKNOWN } else { Duration::from_secs(instance.ttl) };
        Some(Self {
            effect,
            record: record(last_value.unwrap_or_default()),
            address: instance.addr(),
            sockets: if effect == Effect::Expired { instance.sockets() } else { Vec::new() },
            ttl: ttl.min(TTL_MAX),
            time_ms: change.revision_meta.time_ms.unwrap_or_default(),
        })
    }

    pub fn size_bytes(&self) -> usize {
        let socket_bytes: usize = self.sockets.iter().map(String::len).sum();
        ENTRY_BYTES + self.record.key.len() + self.record.value.len() + self.address.len() + socket_bytes
    }

    pub fn is_expiry(&self) -> bool {
        self.effect == Effect::Expired
    }

    /// Returns the store's time of the last renewal before an expiry.
    pub fn renewed_ms(&self) -> i64 {
        self.time_ms - self.ttl.as_millis() as i64
    }

    /// Returns the age of the step at a time of the store.
    pub fn age(&self, now_ms: i64) -> Duration {
        Duration::from_millis(now_ms.saturating_sub(self.time_ms).max(0).unsigned_abs())
    }
}

/// The registration of new addresses.
#[derive(Debug)]
pub(super) struct Claim {
    pub sockets: Vec<String>,
    service: String,
    lease: i64,
    time_ms: i64,
}

impl Claim {
    /// Returns `None` unless the key is an instance after the change.
    pub fn of(layout: &Layout, change: &KeyChange) -> Option<Self> {
        let read = |value: &Option<Bytes>| {
            let (key, value) = (change.key.clone(), value.clone()?);
            layout.read(&KeyValue { key, value, lease: change.lease, ..KeyValue::default() })
        };
        let instance = read(&change.value)?;
        let before = read(&change.previous).map(|before| before.sockets()).unwrap_or_default();
        let mut sockets = instance.sockets();
        sockets.retain(|socket| !before.contains(socket));

        let time_ms = change.revision_meta.time_ms.unwrap_or_default();
        Some(Self { sockets, service: instance.service, lease: change.lease, time_ms })
    }

    /// Returns whether another service has taken the address of an expired instance of `service`. That can happen before
    /// the expiry, but not before the last renewal: until then, the two were services of one server.
    pub fn ends(&self, service: &str, expiry: &Step) -> bool {
        let is_other = self.service != service && self.lease != expiry.record.lease;
        let overlaps = self.sockets.iter().any(|socket| expiry.sockets.contains(socket));
        is_other && overlaps && self.time_ms >= expiry.renewed_ms()
    }
}

/// The instances that stay in use.
pub(super) struct Fallback<'a> {
    /// The expiry that has emptied the service.
    pub last: &'a Step,
    pub expiries: Vec<&'a Step>,
}

/// Decides for a service in which no registered instance takes calls at `revision`. `steps` are its recent changes,
/// oldest first.
pub(super) fn fallback(steps: &[Step], revision: i64) -> Option<Fallback<'_>> {
    let steps = &steps[..steps.partition_point(|step| step.record.mod_revision <= revision)];
    let last = steps.iter().rfind(|step| step.effect != Effect::Idle)?;
    if last.effect != Effect::Expired {
        return None;
    }

    let mut newest_by_key = BTreeMap::new();
    let mut newest_by_address = HashMap::new();
    for step in steps {
        newest_by_key.insert(&step.record.key, step);
        let newest = newest_by_address.entry(&step.address).or_insert(step);
        if step.record.create_revision >= newest.record.create_revision {
            *newest = step;
        }
    }

    let stays = |step: &&Step| {
        // The newest registration of an address knows best what runs there.
        let successor = newest_by_address[&step.address];
        let is_replaced = successor.record.create_revision > step.record.create_revision
            && successor.effect != Effect::Expired;
        step.effect == Effect::Expired && step.age(last.time_ms) <= last.ttl && !is_replaced
    };
    Some(Fallback { last, expiries: newest_by_key.into_values().filter(stays).collect() })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::history::RevisionMeta;

    /// Plays steps such as `a1:UP`, `a1:expire` and `+5` for seconds. The digit of an instance is its port.
    fn play(script: &str, ttl: u64) -> Vec<KeyChange> {
        let mut changes = Vec::<KeyChange>::new();
        let mut time_ms = 1000;
        for word in script.split_whitespace() {
            let Some((instance, action)) = word.split_once(':') else {
                time_ms += 1000 * word.parse::<i64>().unwrap();
                continue;
            };
            let (id, port) = instance.split_at(1);
            let metadata = match action {
                "expire" | "crash" | "delete" => None,
                "weightless" => Some(json!({ "weight": 0 })),
                health => Some(json!({ "health": health, "ttl": ttl })),
            };
            let record =
                metadata.map(|metadata| json!({ "Addr": format!("h:{port}"), "Metadata": metadata }));

            let key = Bytes::from(format!("services/n/s/{id}"));
            let live = changes.iter().rfind(|change| change.key == key).filter(|last| last.value.is_some());
            if live.is_none() && record.is_none() {
                continue;
            }
            let revision = changes.len() as i64 + 1;
            changes.push(KeyChange {
                key,
                revision,
                create_revision: live.map_or(revision, |live| live.create_revision),
                lease: 7,
                value: record.map(|record| record.to_string().into()),
                previous: live.and_then(|live| live.value.clone()),
                is_truncated: false,
                revision_meta: RevisionMeta {
                    time_ms: Some(time_ms),
                    is_expiry: matches!(action, "expire" | "crash"),
                    is_disconnect: action == "crash",
                    ..RevisionMeta::default()
                },
            });
        }
        changes
    }

    fn kept_ids(changes: &[KeyChange], revision: i64) -> String {
        let layout = Layout::of("n");
        let steps: Vec<_> = changes.iter().filter_map(|change| Step::of(&layout, change)).collect();
        let kept = fallback(&steps, revision).into_iter().flat_map(|fallback| fallback.expiries);
        kept.map(|step| layout.read(&step.record).unwrap().id).collect()
    }

    #[test]
    fn r_18_only_instances_that_may_still_work_stay() {
        for (ending, expected) in [
            ("a1:expire +10 b2:expire", "ab"),
            ("a1:expire +11 b2:expire", "b"),
            ("a1:DEGRADED a1:expire b2:expire", "ab"),
            ("a1:crash b2:expire", "b"),
            ("a1:delete b2:expire", "b"),
            ("a1:DRAINING b2:expire a1:expire", "b"),
            ("a1:weightless a1:expire b2:expire", "b"),
            ("a1:expire b2:crash", ""),
            ("a1:expire b2:delete", ""),
            ("a1:expire b2:DRAINING b2:expire", ""),
            ("a1:expire b2:expire c3:STARTING c3:crash", "ab"),
            ("a1:expire b2:expire c3:UP c3:DRAINING c3:delete", ""),
            ("a1:expire b2:expire a3:STARTING", "b"),
            ("a1:expire b2:expire c1:STARTING", "b"),
            ("c1:STARTING a1:expire b2:expire", "b"),
            ("c1:UP a1:expire b2:expire c1:expire", "abc"),
        ] {
            let changes = play(&format!("a1:UP b2:UP {ending}"), 10);
            assert_eq!(kept_ids(&changes, i64::MAX), expected, "{ending}");
        }
    }

    #[test]
    fn r_18_another_service_takes_an_address_from_the_last_renewal_on() {
        let layout = Layout::of("n");
        for (script, lease, is_taken) in [
            ("a1:UP +60 a1:expire +5 x1:STARTING", 8, true),
            ("a1:UP +60 a1:expire x1:UP x1:expire", 8, true),
            ("a1:UP +51 x1:UP +9 a1:expire", 8, true),
            ("a1:UP +49 x1:UP +11 a1:expire", 8, false),
            ("a1:UP x1:UP +59 x1:DEGRADED +1 a1:expire", 8, false),
            ("a1:UP x2:UP +59 x1:UP +1 a1:expire", 8, true),
            ("a1:UP +59 x1:UP +1 a1:expire", 7, false),
            ("a1:UP +60 a1:expire x2:UP", 8, false),
        ] {
            let mut changes = play(script, 10);
            for change in changes.iter_mut().filter(|change| change.key.ends_with(b"/x")) {
                change.key = "services/n/other/x".into();
                change.lease = lease;
            }

            let expiry = changes.iter().filter_map(|change| Step::of(&layout, change)).find(Step::is_expiry);
            let mut claims = changes.iter().filter_map(|change| Claim::of(&layout, change));
            assert_eq!(claims.any(|claim| claim.ends("s", expiry.as_ref().unwrap())), is_taken, "{script}");
        }
    }

    #[test]
    #[cfg(feature = "config")]
    fn the_go_vectors_of_expiries_are_current() {
        use crate::recipes::go_vectors::{Generator, check};

        const CASES: usize = 60;
        const ACTIONS: usize = 8;

        let mut generator = Generator::new();
        let mut pick = |words: &'static str| {
            let words: Vec<_> = words.split(' ').collect();
            words[generator.below(words.len())]
        };
        let cases = (0..CASES).map(|_| {
            let mut script = "a1:UP b2:UP".to_owned();
            for _ in 0..ACTIONS {
                let pause = pick("+0 +0 +0 +1 +5 +5 +10 +300");
                let instance = pick("a1 a1 a3 b2 b2 c1 c3");
                let action =
                    pick("expire expire expire expire expire crash delete UP DEGRADED DOWN weightless");
                script += &format!(" {pause} {instance}:{action}");
            }

            let changes = play(&script, pick("0 10 600").parse().unwrap());
            let describe = |change: &KeyChange| {
                // A reader that lags behind the store decides as one that doesn't.
                let kept = kept_ids(&changes, change.revision);
                assert_eq!(kept, kept_ids(&changes[..change.revision as usize], i64::MAX));
                json!({
                    "key": String::from_utf8_lossy(&change.key),
                    "value": change.value.as_deref().map(String::from_utf8_lossy),
                    "created": change.create_revision,
                    "time": change.revision_meta.time_ms,
                    "silent": change.revision_meta.is_silent_expiry(),
                    "kept": kept,
                })
            };
            changes.iter().map(describe).collect()
        });
        check("expiries.json", cases);
    }
}
