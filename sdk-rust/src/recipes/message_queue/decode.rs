//! Decodes the record of a dead letter, for the timeline.

use bytes::Bytes;

use super::layout::{Attempts, QueueKeys};
use crate::kv::{KeyValue, Keys};

/// The attempts of a dead letter. Their key does not contain the message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeadLetter {
    /// Number of deliveries; 0 if the record is damaged.
    pub attempts: u32,
}

impl DeadLetter {
    /// Returns the range of these records in a queue; `None` if its name is invalid.
    pub fn range(queue: &str) -> Option<Keys> {
        Some(Keys::prefix(QueueKeys::of(queue).ok()?.dead_attempts.key(b"")))
    }

    /// Returns the queue and the id of the message, if `key` has the form of such a record.
    pub fn names(key: &str) -> Option<(&str, &str)> {
        key.rsplit_once("/dead-attempts/")
    }

    /// Decodes the value of such a record.
    pub fn decode(value: &Bytes) -> Self {
        let attempts = Attempts::parse(&KeyValue { value: value.clone(), ..KeyValue::default() });
        Self { attempts: attempts.count }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_attempts_of_format_4_still_count() {
        let value = r#"{"due_ms":9,"count":3,"since_ms":1,"error":"no database"}"#.into();
        let attempts = Attempts::parse(&KeyValue { value, ..KeyValue::default() }).without_claim();
        assert_eq!((attempts.counted(), attempts.crashes), (3, 0));
        assert_eq!(attempts.error.as_deref(), Some("no database"));
    }

    #[test]
    fn the_key_that_a_receiver_writes_is_recognised() {
        let key = QueueKeys::of("a/b").unwrap().dead_attempts.key(b"7");
        assert_eq!(DeadLetter::names(std::str::from_utf8(&key).unwrap()), Some(("a/b", "7")));
    }
}
