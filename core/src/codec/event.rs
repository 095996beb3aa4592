//! Converts key-value records and events to their wire (protobuf) messages.

use folkmoot_proto::mvccpb;

use crate::event::{Event, EventKind};
use crate::types::{KeyValue, LeaseId};

/// Converts a record to its wire message.
pub fn key_value_to_wire(kv: KeyValue) -> mvccpb::KeyValue {
    mvccpb::KeyValue {
        key: kv.key,
        create_revision: kv.create_revision,
        mod_revision: kv.mod_revision,
        version: kv.version,
        value: kv.value,
        lease: LeaseId::to_wire(kv.lease),
    }
}

/// Converts an event to its wire message. `prev` is the previous record, for watchers that requested it.
pub fn event_to_wire(event: &Event, prev: Option<KeyValue>) -> mvccpb::Event {
    let kind = match event.kind {
        EventKind::Put => mvccpb::event::EventType::Put,
        EventKind::Delete => mvccpb::event::EventType::Delete,
    };
    mvccpb::Event {
        r#type: kind.into(),
        kv: Some(key_value_to_wire(event.kv.clone())),
        prev_kv: prev.map(key_value_to_wire),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use prost::Message as _;

    fn record() -> KeyValue {
        KeyValue {
            key: Bytes::from_static(b"k"),
            value: Bytes::from_static(b"v"),
            create_revision: 2,
            mod_revision: 3,
            version: 2,
            lease: LeaseId::from_wire(-7),
        }
    }

    #[test]
    fn a_record_keeps_all_its_fields_on_the_wire() {
        let kv = key_value_to_wire(record());
        assert_eq!((&kv.key[..], &kv.value[..]), (&b"k"[..], &b"v"[..]));
        assert_eq!((kv.create_revision, kv.mod_revision, kv.version, kv.lease), (2, 3, 2, -7));
    }

    #[test]
    fn a_deletion_carries_only_its_key_and_revision() {
        let kv = KeyValue { key: Bytes::from_static(b"k"), mod_revision: 4, ..KeyValue::default() };
        let event = Event { kind: EventKind::Delete, sub: 0, kv, omitted_bytes: 0, prev: None };
        // type = DELETE, kv { key = "k", mod_revision = 4 }
        assert_eq!(event_to_wire(&event, None).encode_to_vec(), b"\x08\x01\x12\x05\x0a\x01k\x18\x04");
        let prev = event_to_wire(&event, Some(record())).prev_kv.unwrap();
        assert_eq!(prev, key_value_to_wire(record()));
    }
}
