//! Passes the log records of the client to the logger of another language.

use std::fmt::{self, Write as _};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use serde_json::{Map, Value};
use tracing::field::{Field, Visit};
use tracing::level_filters::LevelFilter;
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Level, Metadata, Subscriber};

use crate::error::BridgeError;
use crate::ffi_guard::runtime;

/// Maximum number of records queued for the logger. Further records are dropped.
const WAITING_MAX: usize = 64;

/// Level of a log record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogLevel {
    /// For information.
    Info,
    /// A problem that an operator should check.
    Warning,
    /// A failure.
    Error,
}

/// A log record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogRecord {
    /// Level of the record.
    pub level: LogLevel,
    /// Text of the record, with its fields.
    pub message: String,
    /// Text of the record, without its fields.
    pub fact: String,
    /// The fields, by name: texts, numbers and booleans.
    pub fields: Map<String, Value>,
    /// The field `error`, if it is an error of the client.
    pub error: Option<BridgeError>,
}

/// Receives log records. It is called from a pool of blocking threads, so records logged close together may arrive out
/// of order.
pub trait Log: Send + Sync {
    /// Receives one record.
    fn log(&self, record: LogRecord);
}

/// Passes all further records to `log`. Only the first call in a process has an effect; later ones return false.
pub fn log_to(log: Arc<dyn Log>) -> bool {
    let listener = Listener { log, waiting: Arc::default() };
    tracing::subscriber::set_global_default(listener).is_ok()
}

struct Listener {
    log: Arc<dyn Log>,
    waiting: Arc<AtomicUsize>,
}

impl Subscriber for Listener {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        // Skip debug records and those of other crates: they only describe individual connections.
        metadata.is_event() && *metadata.level() <= Level::INFO && metadata.target().starts_with("folkmoot")
    }

    fn max_level_hint(&self) -> Option<LevelFilter> {
        Some(LevelFilter::INFO)
    }

    fn event(&self, event: &Event<'_>) {
        let level = match *event.metadata().level() {
            Level::ERROR => LogLevel::Error,
            Level::WARN => LogLevel::Warning,
            _ => LogLevel::Info,
        };
        let mut text = Text::default();
        event.record(&mut text);
        let Text { fact, suffix, fields, error } = text;
        let record = LogRecord { level, message: format!("{fact}{suffix}"), fact, fields, error };

        // Run the logger on another thread. The current thread must not block: it may be renewing leases or holding an
        // interpreter lock.
        let Ok(runtime) = runtime() else { return };
        if self.waiting.fetch_add(1, Ordering::Relaxed) >= WAITING_MAX {
            self.waiting.fetch_sub(1, Ordering::Relaxed);
            return;
        }

        let log = self.log.clone();
        let waiting = self.waiting.clone();
        runtime.spawn_blocking(move || {
            log.log(record);
            waiting.fetch_sub(1, Ordering::Relaxed);
        });
    }

    // The client has no spans.
    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }
    fn record(&self, _: &Id, _: &Record<'_>) {}
    fn record_follows_from(&self, _: &Id, _: &Id) {}
    fn enter(&self, _: &Id) {}
    fn exit(&self, _: &Id) {}
}

/// The parts of a [`LogRecord`].
#[derive(Default)]
struct Text {
    fact: String,
    /// The fields as ` name=value`.
    suffix: String,
    fields: Map<String, Value>,
    error: Option<BridgeError>,
}

impl Text {
    fn add(&mut self, field: &Field, shown: &dyn fmt::Debug, value: Value) {
        // Writing to a string cannot fail.
        let _ = write!(self.suffix, " {}={shown:?}", field.name());
        self.fields.insert(field.name().to_owned(), value);
    }
}

impl Visit for Text {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        let text = format!("{value:?}");
        match field.name() {
            "message" => self.fact = text,
            _ => self.add(field, value, text.into()),
        }
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        self.add(field, &value, value.into());
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.add(field, &value, value.into());
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.add(field, &value, value.into());
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.add(field, &value, value.into());
    }

    fn record_error(&mut self, field: &Field, value: &(dyn std::error::Error + 'static)) {
        self.error = value.downcast_ref::<folkmoot_client::Error>().cloned().map(BridgeError::from);
        self.record_debug(field, &format_args!("{value}"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc::{Sender, channel};
    use std::time::Duration;

    struct ChannelLog(Sender<LogRecord>);

    impl Log for ChannelLog {
        fn log(&self, record: LogRecord) {
            self.0.send(record).expect("the receiver is alive");
        }
    }

    #[test]
    fn sdk_warnings_are_forwarded_with_their_fields() {
        let (sender, records) = channel();
        let listener = Listener { log: Arc::new(ChannelLog(sender)), waiting: Arc::default() };
        tracing::subscriber::with_default(listener, || {
            tracing::debug!("not this");
            tracing::warn!(target: "hyper", "nor this");
            tracing::warn!(dir = %"/tmp", tries = 3, "it cannot be written");
        });
        let record = records.recv_timeout(Duration::from_secs(20)).expect("a record is logged");
        assert_eq!(record.level, LogLevel::Warning);
        assert_eq!(record.message, "it cannot be written dir=/tmp tries=3");
        assert_eq!(record.fact, "it cannot be written");
        assert_eq!(Value::from(record.fields), serde_json::json!({ "dir": "/tmp", "tries": 3 }));
        assert!(records.recv_timeout(Duration::from_millis(1)).is_err());
    }
}
