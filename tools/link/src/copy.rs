//! The record of a copied instance. Performs no I/O.
//!
//! A copy has the id `<id>@<link>`, so the keys of different links never collide, and it names its link in an
//! attribute.

use folkmoot_client::KeyValue;
use folkmoot_client::recipes::registry::Instance;
use folkmoot_client::unstable::registry::{self, Layout};

use crate::state::{Knowledge, LeftOut, Original};
use crate::trust::Screen;
use crate::{Error, Result};

/// The attribute of a copy that has the name of its link.
pub const ORIGIN_ATTRIBUTE: &str = "folkmoot-link";

const UNREACHABLE: &str = "the link cannot reach its source";
const DRAINED: &str = "its site is drained";
const EXPIRED: &str = "its lease has expired at the source";

/// Fails unless copies can be written to this namespace.
pub(crate) fn check_destination(namespace: &str) -> Result<()> {
    if Layout::of(namespace).is_of_framework() {
        return Err(Error::Refused(format!("a framework's namespace is read-only namespace={namespace:?}")));
    }
    let mut sample = Instance::new("service", "10.0.0.1:80").id("id");
    namespace.clone_into(&mut sample.namespace);
    Ok(sample.check_for_group()?)
}

/// Returns an instance of a registry as callers outside its site see it; `None` if it is a copy itself.
pub(crate) fn original(mut instance: Instance, address_attribute: Option<&str>) -> Option<Original> {
    if instance.attrs.contains_key(ORIGIN_ATTRIBUTE) {
        return None;
    }

    if let Some(attribute) = address_attribute {
        // The instance's own address would probably be unreachable, or lead to another machine.
        let Some(address) = instance.attrs.get(attribute) else {
            return Some(Err("it lacks the attribute of --address-attr"));
        };
        let outside = Instance::new("", address);
        instance.host = outside.host;
        // Nothing is known about the mapping of its other ports.
        if outside.port != 0 {
            instance.port = outside.port;
            instance.ports.clear();
        }
    }

    if std::mem::take(&mut instance.is_expired) {
        instance.make_last_resort(EXPIRED);
    }
    Some(Ok(Box::new(instance)))
}

/// Returns whether a key and its value are a copy of this link.
pub(crate) fn belongs_to(kv: &KeyValue, link: &str) -> bool {
    let has_own_id = kv.key.strip_suffix(link.as_bytes()).is_some_and(|rest| rest.ends_with(b"@"));
    let names_link =
        |instance: Instance| instance.attrs.get(ORIGIN_ATTRIBUTE).is_some_and(|name| name == link);
    // A damaged record under one of the link's keys is its own to repair.
    has_own_id && registry::read(kv).is_none_or(names_link)
}

/// What to do with one key.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Action {
    Keep,
    Put(Vec<u8>),
    Delete,
}

/// The facts that all copies of a link share.
pub(crate) struct Template<'a> {
    pub link: &'a str,
    pub namespace: &'a str,
    pub lease: i64,
    pub ttl_seconds: u64,
    pub screen: Screen<'a>,
}

impl Template<'_> {
    /// Decides on the key of an original, which may be gone. Also returns what is left out of it.
    pub fn decide(
        &self,
        knowledge: Knowledge,
        original: Option<&Original>,
        stored: Option<&KeyValue>,
    ) -> (Action, Option<LeftOut>) {
        if stored.is_some_and(|kv| !belongs_to(kv, self.link)) {
            return (
                Action::Keep,
                original
                    .map(|_| LeftOut::Instance("another client has registered the id of its copy".into())),
            );
        }

        let wanted = match (knowledge, original) {
            (Knowledge::Unread, _) => return (Action::Keep, None),
            // The table may be empty after a change of leader, so the stored copy is all that is known.
            (Knowledge::Unreachable, _) => Ok(stored.and_then(last_known)),
            (Knowledge::Expired, _) | (Knowledge::Current { .. }, None) => Ok(None),
            (Knowledge::Current { .. }, Some(Err(reason))) => Err((*reason).to_owned()),
            (Knowledge::Current { is_drained }, Some(Ok(instance))) => {
                self.copy(instance, is_drained).map(Some)
            }
        };

        let removal = if stored.is_some() { Action::Delete } else { Action::Keep };
        let mut copy = match wanted {
            Ok(Some(copy)) => copy,
            Ok(None) => return (removal, None),
            Err(reason) => return (removal, Some(LeftOut::Instance(reason))),
        };
        // A stored copy is screened too, because its writer may have had other settings.
        let removed = match self.screen.apply(&mut copy) {
            Ok(removed) => removed,
            Err(reason) => return (removal, Some(LeftOut::Instance(reason.to_owned()))),
        };

        let value = encode(copy, stored);
        let is_stored = stored.is_some_and(|kv| kv.value == value && kv.lease == self.lease);
        (if is_stored { Action::Keep } else { Action::Put(value) }, removed.map(LeftOut::Part))
    }

    /// Returns the copy of an instance, or the reason why the registry wouldn't accept it.
    fn copy(&self, original: &Instance, is_drained: bool) -> std::result::Result<Instance, String> {
        let mut copy = original.clone().attr(ORIGIN_ATTRIBUTE, self.link);
        copy.id = format!("{}@{}", original.id, self.link);
        copy.ttl = self.ttl_seconds;
        self.namespace.clone_into(&mut copy.namespace);
        if is_drained {
            copy.make_last_resort(DRAINED);
        }

        copy.check_for_group().map_err(|error| error.message().to_owned())?;
        Ok(copy)
    }
}

/// Returns a stored copy as it should be while the source is unreachable.
fn last_known(stored: &KeyValue) -> Option<Instance> {
    let mut copy = registry::read(stored)?;
    copy.health = registry::reported_health(&stored.value).unwrap_or(copy.health);
    copy.make_last_resort(UNREACHABLE);
    Some(copy)
}

/// Returns the value of a copy. If a local operator has drained the stored one, it stays drained.
fn encode(mut copy: Instance, stored: Option<&KeyValue>) -> Vec<u8> {
    let reported = copy.health;
    let drained = stored.filter(|kv| registry::operator_health(&kv.value).is_some()).and_then(registry::read);
    if let Some(drained) = drained {
        copy.health = drained.health;
        copy.reason = drained.reason;
        copy.since_ms = drained.since_ms;
    }
    registry::encode_reported(&copy, reported)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use folkmoot_client::recipes::registry::Health;
    use proptest::prelude::*;

    use super::*;
    use crate::Trust;

    static TRUST: Trust = Trust {
        gateway_tags: BTreeSet::new(),
        host_names: BTreeSet::new(),
        gateway_prefixes: Vec::new(),
        ignores_gateway_tags: false,
    };
    const SCREEN: Screen = Screen { trust: &TRUST, is_source_local: false };
    const TEMPLATE: Template =
        Template { link: "west", namespace: "copies", lease: 7, ttl_seconds: 600, screen: SCREEN };
    const CURRENT: Knowledge = Knowledge::Current { is_drained: false };

    fn record(value: Vec<u8>) -> KeyValue {
        let key = "services/copies/api/a@west".into();
        KeyValue { key, value: value.into(), create_revision: 1, mod_revision: 1, version: 1, lease: 7 }
    }

    fn api(health: Health) -> Original {
        Ok(Box::new(Instance::new("api", "10.0.0.1:80").id("a").health(health).zone("z").tag("t")))
    }

    /// Applies decisions until nothing changes, and returns the stored record.
    fn settle(
        knowledge: Knowledge,
        original: Option<&Original>,
        mut stored: Option<KeyValue>,
    ) -> Option<KeyValue> {
        for _ in 0..3 {
            stored = match TEMPLATE.decide(knowledge, original, stored.as_ref()).0 {
                Action::Keep => return stored,
                Action::Put(value) => Some(record(value)),
                Action::Delete => None,
            };
        }
        panic!("the link would write for ever");
    }

    fn health_of(stored: &Option<KeyValue>) -> Option<Health> {
        Some(registry::read(stored.as_ref()?)?.health)
    }

    fn health() -> impl Strategy<Value = Health> {
        use Health::*;
        prop::sample::select(vec![Starting, Up, Degraded, Draining, Down, Maintenance])
    }

    proptest! {
        #[test]
        fn any_history_ends_with_a_copy_that_equals_its_source(
            steps in prop::collection::vec((0..5usize, prop::option::of(health())), 1..12),
        ) {
            let mut stored = None;
            for (choice, health) in steps {
                let drained = Knowledge::Current { is_drained: true };
                let knowledge = [Knowledge::Unread, CURRENT, drained, Knowledge::Unreachable, Knowledge::Expired][choice];
                let before = health_of(&stored);

                stored = settle(knowledge, health.map(api).as_ref(), stored);

                let degraded = |health| if health == Health::Up { Health::Degraded } else { health };
                let expected = match knowledge {
                    Knowledge::Unread => before,
                    Knowledge::Current { is_drained: false } => health,
                    Knowledge::Current { is_drained: true } => health.map(degraded),
                    Knowledge::Unreachable => before.map(degraded),
                    Knowledge::Expired => None,
                };
                prop_assert_eq!(health_of(&stored), expected);
            }
        }
    }

    #[test]
    fn a_copy_names_its_link_and_is_not_copied_again() {
        let stored = settle(CURRENT, Some(&api(Health::Up)), None).unwrap();
        let copy = registry::read(&stored).unwrap();

        assert_eq!((&*copy.id, &*copy.zone, &*copy.attrs[ORIGIN_ATTRIBUTE]), ("a@west", "z", "west"));
        assert!(belongs_to(&stored, "west") && !belongs_to(&stored, "est"));
        assert_eq!(original(copy, None), None);
    }

    #[test]
    fn only_an_instance_that_was_up_is_a_last_resort_and_only_until_its_source_is_back() {
        let is_last_resort =
            |stored: &Option<KeyValue>| registry::read(stored.as_ref().unwrap()).unwrap().is_last_resort();
        for knowledge in [Knowledge::Unreachable, Knowledge::Current { is_drained: true }] {
            for health in [Health::Up, Health::Degraded] {
                let original = api(health);
                let during = settle(knowledge, Some(&original), settle(CURRENT, Some(&original), None));
                assert_eq!(is_last_resort(&during), health == Health::Up);
                assert!(!is_last_resort(&settle(CURRENT, Some(&original), during)));
            }
        }
    }

    #[test]
    fn a_copy_of_a_more_trusting_leader_is_screened_even_without_the_source() {
        let screened = |instance: Instance| {
            let copy = TEMPLATE.copy(&instance.id("a"), false).unwrap();
            let stored = settle(Knowledge::Unreachable, None, Some(record(encode(copy, None))))?;
            Some(registry::read(&stored)?.tags)
        };
        let routed = Instance::new("api", "10.0.0.1:80").tag("t").tag("urlprefix-/pay");
        assert_eq!(screened(routed), Some(vec!["t".to_owned()]));
        assert_eq!(screened(Instance::new("api", "127.0.0.1:80")), None);
    }

    #[test]
    fn another_clients_record_is_never_changed() {
        let native = record(br#"{"Addr": "10.0.0.2:80"}"#.to_vec());
        for knowledge in [CURRENT, Knowledge::Unreachable, Knowledge::Expired] {
            assert_eq!(TEMPLATE.decide(knowledge, None, Some(&native)), (Action::Keep, None));
        }
        let (action, omission) = TEMPLATE.decide(CURRENT, Some(&api(Health::Up)), Some(&native));
        assert!(action == Action::Keep && omission.is_some());
    }

    #[test]
    fn an_operators_drain_outlasts_changes_and_outages_of_the_source() {
        let mut copy = TEMPLATE.copy(&api(Health::Up).unwrap(), false).unwrap();
        copy.health = Health::Draining;
        let mut stored = Some(record(registry::encode_reported(&copy, Health::Up)));

        for knowledge in [CURRENT, Knowledge::Unreachable, CURRENT] {
            stored = settle(knowledge, Some(&api(Health::Down)), stored);
            assert_eq!(health_of(&stored), Some(Health::Draining));
        }
        assert_eq!(registry::reported_health(&stored.unwrap().value), Some(Health::Down));
    }

    #[test]
    fn an_outside_address_replaces_the_own_one() {
        let with = |address: &str| {
            let instance = Instance::new("api", "10.0.0.1:80").port_named("admin", 81).attr("wan", address);
            let instance = original(instance, Some("wan")).unwrap().unwrap();
            (instance.addr(), instance.ports.len())
        };
        assert_eq!(with("192.0.2.1"), ("192.0.2.1:80".into(), 1));
        assert_eq!(with("192.0.2.1:8080"), ("192.0.2.1:8080".into(), 0));
        assert!(original(Instance::new("api", "10.0.0.1:80"), Some("wan")).unwrap().is_err());
    }
}
