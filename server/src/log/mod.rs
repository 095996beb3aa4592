//! Log output in etcd's format.
//!
//! Each event is one line with `level`, `ts`, `caller`, `msg` and the event's fields, formatted as a JSON object or as
//! tab-separated text. Each line goes to each output in a single write.
//!
//! No field name contains text from a client.

mod file;
mod throttle;

use std::fmt::{self, Write as _};
use std::fs::File;
use std::io::{self, Write as _};
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

use folkmoot_text::redact;
use serde_json::{Map, Value};
use time::UtcDateTime;
use tracing::field::{Field, Visit};
use tracing::{Event, Level, Metadata, Subscriber};
use tracing_subscriber::layer::{Context, Layer, SubscriberExt as _};
use tracing_subscriber::util::SubscriberInitExt as _;

use crate::config::{Config, LogFormat, LogLevel, STREAM_OUTPUTS};

pub use file::RotatedFile;
pub use throttle::LogThrottle;

/// Installs the log output for this process, as set by `--log-level`, `--log-format`, `--log-outputs` and the rotation
/// flags. Only the first call that succeeds has an effect.
///
/// # Errors
/// Returns a message naming the log file that could not be opened. In that case, no logger is installed.
pub fn init(config: &Config) -> Result<(), String> {
    let outputs = config.log_outputs.iter().map(|name| Output::open(name, config));
    let layer = LineLayer {
        level: tracing_level(config.log_level),
        format: Some(config.log_format),
        outputs: outputs.collect::<Result<_, _>>()?,
    };
    // Fails if the embedding program has its own subscriber, which then receives the events.
    let _ = tracing_subscriber::registry().with(layer).try_init();
    Ok(())
}

/// Installs a log output that passes each warning or error to `write`, as one line of text. Has no effect if the process
/// already has one.
pub fn init_warnings(write: fn(&[u8])) {
    let layer = LineLayer { level: Level::WARN, format: None, outputs: vec![Output::Function(write)] };
    let _ = tracing_subscriber::registry().with(layer).try_init();
}

/// Target of the events with the level `fatal`, which `tracing` lacks.
const FATAL: &str = "folkmoot::fatal";

/// Logs the error that ends the process, with the level `fatal`. Start scripts wait for this level.
pub fn fatal(event: &str, error: &str) {
    tracing::error!(target: FATAL, error, "{event}");
}

fn tracing_level(level: LogLevel) -> Level {
    match level {
        LogLevel::Debug => Level::DEBUG,
        LogLevel::Info => Level::INFO,
        LogLevel::Warn => Level::WARN,
        LogLevel::Error => Level::ERROR,
    }
}

/// Destination of log lines.
enum Output {
    Stderr,
    Stdout,
    File(File),
    Rotated(RotatedFile),
    Function(fn(&[u8])),
}

impl Output {
    /// Opens an output by its name in `--log-outputs`.
    fn open(name: &str, config: &Config) -> Result<Self, String> {
        match name {
            "stdout" => return Ok(Self::Stdout),
            name if STREAM_OUTPUTS.contains(&name) => return Ok(Self::Stderr),
            _ => {}
        }

        let opened = if config.enable_log_rotation {
            RotatedFile::open(Path::new(name), config.log_rotation.clone()).map(Self::Rotated)
        } else {
            File::options().create(true).append(true).open(name).map(Self::File)
        };
        opened.map_err(|error| format!("cannot open the log file of --log-outputs: {error}; path={name}"))
    }

    fn write(&self, line: &[u8]) -> io::Result<()> {
        match self {
            Self::Stderr => io::stderr().lock().write_all(line),
            Self::Stdout => {
                let mut stdout = io::stdout().lock();
                stdout.write_all(line).and_then(|()| stdout.flush())
            }
            Self::File(file) => {
                // `&File` implements `Write`, which needs the reference itself to be mutable.
                let mut file = file;
                file.write_all(line)
            }
            Self::Rotated(file) => file.write(line),
            Self::Function(write) => {
                write(line);
                Ok(())
            }
        }
    }
}

struct LineLayer {
    level: Level,
    /// `None` for the warnings of a command.
    format: Option<LogFormat>,
    outputs: Vec<Output>,
}

impl<S: Subscriber> Layer<S> for LineLayer {
    fn enabled(&self, metadata: &Metadata<'_>, _: Context<'_, S>) -> bool {
        // Libraries such as hyper and h2 use `tracing`, too. Their events are not meant for operators.
        metadata.level() <= &self.level && metadata.target().starts_with("folkmoot")
    }

    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let line = match self.format {
            Some(format) => render(event, format, SystemTime::now()),
            None => render_warning(event, SystemTime::now()),
        };
        for output in &self.outputs {
            // Ignore errors: if logging itself fails, there is nowhere to report it.
            let _ = output.write(line.as_bytes());
        }
    }
}

/// Formats an event as one line, including its line end.
fn render(event: &Event<'_>, format: LogFormat, now: SystemTime) -> String {
    let mut fields = Fields::default();
    event.record(&mut fields);

    let metadata = event.metadata();
    let level = level_name(metadata);
    let caller = caller(metadata.file().unwrap_or("unknown.rs"), metadata.line().unwrap_or(0));
    let ts = timestamp(now);

    match format {
        LogFormat::Json => {
            let mut line = format!(
                "{{\"level\":\"{level}\",\"ts\":\"{ts}\",\"caller\":{},\"msg\":{}",
                Value::from(caller),
                Value::from(fields.message)
            );
            for (name, value) in &fields.named {
                let _ = write!(line, ",{}:{value}", Value::from(name.as_str()));
            }
            line + "}\n"
        }
        LogFormat::Console => {
            let message = fields.message.replace('\n', " ");
            let named = Value::Object(fields.named);
            format!("{ts}\t{level}\t{caller}\t{message}\t{named}\n")
        }
    }
}

/// Formats an event for the user of a command, who has no use for a source location.
fn render_warning(event: &Event<'_>, now: SystemTime) -> String {
    let mut fields = Fields::default();
    event.record(&mut fields);

    let message = fields.message.replace('\n', " ");
    let mut line = format!("{}\t{}\t{message}", timestamp(now), level_name(event.metadata()));
    for (name, value) in &fields.named {
        let _ = write!(line, " {name}={value}");
    }
    line + "\n"
}

fn level_name(metadata: &Metadata<'_>) -> &'static str {
    match *metadata.level() {
        Level::ERROR if metadata.target() == FATAL => "fatal",
        Level::ERROR => "error",
        Level::WARN => "warn",
        Level::INFO => "info",
        _ => "debug",
    }
}

/// Formats the source location as `folder/file.rs:line`, like etcd.
fn caller(file: &str, line: u32) -> String {
    let mut parts = file.rsplit('/');
    let name = parts.next().unwrap_or(file);
    match parts.next() {
        Some(folder) => format!("{folder}/{name}:{line}"),
        None => format!("{name}:{line}"),
    }
}

/// Formats a time as `2026-08-20T10:11:12.123456Z`.
pub fn timestamp(now: SystemTime) -> String {
    let since = now.duration_since(UNIX_EPOCH).unwrap_or_default();
    // A clock beyond the year 9999 must not make logging panic.
    let utc = UtcDateTime::UNIX_EPOCH.saturating_add(since.try_into().unwrap_or(time::Duration::MAX));
    let (year, month, day) = utc.to_calendar_date();
    let (hour, minute, second, micros) = utc.as_hms_micro();
    format!("{year:04}-{:02}-{day:02}T{hour:02}:{minute:02}:{second:02}.{micros:06}Z", u8::from(month))
}

#[derive(Default)]
struct Fields {
    message: String,
    named: Map<String, Value>,
}

impl Fields {
    fn put(&mut self, field: &Field, value: Value) {
        if field.name() == "message" {
            self.message = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        } else {
            self.named.insert(field.name().to_owned(), value);
        }
    }
}

impl Visit for Fields {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.record_str(field, &format!("{value:?}"));
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        self.put(field, Value::from(redact(value)));
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.put(field, Value::from(value));
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.put(field, Value::from(value));
    }

    fn record_f64(&mut self, field: &Field, value: f64) {
        self.put(field, Value::from(value));
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.put(field, Value::from(value));
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};
    use std::time::Duration;

    use super::*;

    struct Kept(Arc<Mutex<Vec<String>>>, LogFormat);

    impl<S: Subscriber> Layer<S> for Kept {
        fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
            let now = UNIX_EPOCH + Duration::from_micros(1_787_220_672_123_456);
            self.0.lock().expect("no test panics inside").push(render(event, self.1, now));
        }
    }

    fn lines(format: LogFormat, log: impl FnOnce()) -> Vec<String> {
        let kept = Arc::new(Mutex::new(Vec::new()));
        let subscriber = tracing_subscriber::registry().with(Kept(Arc::clone(&kept), format));
        tracing::subscriber::with_default(subscriber, log);
        std::mem::take(&mut kept.lock().expect("no test panics inside"))
    }

    #[test]
    fn a_line_is_json_with_level_time_caller_and_message() {
        let lines = lines(LogFormat::Json, || {
            tracing::warn!(error = "a \"bad\"\nthing", count = 3, "lease-id" = %"00ff", "could not do it");
        });
        let line = lines[0].strip_suffix('\n').expect("ends the line");
        assert!(!line.contains('\n'));
        let value: Value = serde_json::from_str(line).expect("is JSON");
        assert_eq!(value["level"], "warn");
        assert_eq!(value["ts"], "2026-08-20T10:11:12.123456Z");
        assert!(value["caller"].as_str().expect("a text").starts_with("log/mod.rs:"));
        assert_eq!(value["msg"], "could not do it");
        assert_eq!(value["error"], "a \"bad\"\nthing");
        assert_eq!(value["count"], 3);
        assert_eq!(value["lease-id"], "00ff");
    }

    #[test]
    fn a_console_line_is_tab_separated() {
        let lines = lines(LogFormat::Console, || tracing::info!(a = 1, "done"));
        let parts: Vec<&str> = lines[0].trim_end().split('\t').collect();
        assert_eq!(parts.len(), 5);
        assert_eq!((parts[1], parts[3], parts[4]), ("info", "done", "{\"a\":1}"));
    }

    #[test]
    fn every_output_receives_the_whole_line() {
        let dir = tempfile::tempdir().expect("temp dir");
        let paths = ["a.log", "b.log"].map(|name| dir.path().join(name).display().to_string());
        let config = Config { log_outputs: paths.to_vec(), ..Config::default() };
        for _ in 0..2 {
            // The second pass simulates a restart, which must append to the file.
            let outputs = config.log_outputs.iter().map(|name| Output::open(name, &config));
            let outputs = outputs.collect::<Result<_, _>>().expect("the folder exists");
            let layer = LineLayer { level: Level::INFO, format: Some(LogFormat::Json), outputs };
            tracing::subscriber::with_default(tracing_subscriber::registry().with(layer), || {
                tracing::info!("started");
            });
        }
        for path in &paths {
            let text = std::fs::read_to_string(path).expect("is there");
            assert_eq!(text.lines().filter(|line| line.contains("\"msg\":\"started\"")).count(), 2, "{text}");
        }
        let absent = dir.path().join("absent/x.log").display().to_string();
        let refusal = Output::open(&absent, &config).err().expect("has no folder");
        assert!(refusal.ends_with(&format!("path={absent}")), "{refusal}");
    }
}
