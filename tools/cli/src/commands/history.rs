//! The past of a key: `history` and `undo`.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt as _;

use clap::Args;
use folkmoot_client::{Client, KeyVersion, Keys};
use jiff::civil::DateTime;
use jiff::tz::TimeZone;
use jiff::{Span, Timestamp, ZonedDateTime};
use serde_json::{Value, json};

use super::config::with_value;
use crate::context::Context;
use crate::failure::Result;
use crate::output::{list, note, note_with_environment, plain};

/// Show the versions of a key, with time, user and client address
///
/// Versions remain until a compaction. Times are local. Not available on etcd.
#[derive(Args)]
#[command(after_help = "\
Examples:
  folkmoot history feature/search
  folkmoot history feature/search --limit 0 -w json
                                                   all, with whole values")]
pub struct HistoryArgs {
    /// Key
    key: OsString,
    /// Number of versions, newest first; 0 for all
    #[arg(long, value_name = "N", default_value_t = 50)]
    limit: u32,
}

/// Restore the previous version of a key, also after its deletion
///
/// The restoration is a new version, so a second undo takes it back. Not available on etcd.
#[derive(Args)]
#[command(after_help = "\
Examples:
  folkmoot undo feature/search
  folkmoot undo feature/search --rev 41            as it was at revision 41
  folkmoot undo feature/search --at '2h ago'")]
pub struct UndoArgs {
    /// Key
    key: OsString,
    /// Restore the version at this revision
    #[arg(long, value_name = "N")]
    rev: Option<i64>,
    /// Restore the version at this time, such as '10m ago' or '2026-12-24 18:00'
    #[arg(long, value_name = "TIME", conflicts_with = "rev", value_parser = time)]
    at: Option<i64>,
}

/// Parses a time into milliseconds since 1970.
pub fn time(text: &str) -> std::result::Result<i64, &'static str> {
    let time = text.parse::<Timestamp>().ok().or_else(|| local_time(text)).or_else(|| time_ago(text));
    time.map(Timestamp::as_millisecond)
        .ok_or("expected a time such as '10m ago', '2026-12-24 18:00' or 2026-12-24T17:00Z")
}

/// Parses a date and time in the time zone of this machine.
fn local_time(text: &str) -> Option<Timestamp> {
    let civil: DateTime = text.parse().ok()?;
    Some(civil.to_zoned_datetime(TimeZone::system()).ok()?.timestamp())
}

/// Parses a time such as `10m ago`, which is a negative span. Returns `None` for a span into the future.
fn time_ago(text: &str) -> Option<Timestamp> {
    let span: Span = text.parse().ok()?;
    if span.is_positive() {
        return None;
    }
    Some(ZonedDateTime::now().checked_add(span).ok()?.timestamp())
}

/// Returns the revision at a time, and reports a clock that makes it uncertain.
pub async fn revision_at(store: &Client, keys: &Keys, time_ms: i64) -> Result<i64> {
    let found = store.revision_at(keys, time_ms).await?;
    if let Some(step) = found.clock_step {
        note(&format!(
            "the leader's clock has stepped back, so this time may be ambiguous; step_revision={step} revision={}",
            found.revision
        ));
    }
    Ok(found.revision)
}

fn document(version: &KeyVersion) -> Value {
    let KeyVersion { revision, value, lease, time_ms, user, address } = version;
    let fields = json!({
        "revision": revision, "time_ms": time_ms, "user": user, "address": address, "lease": lease,
        "deleted": value.is_none(),
    });
    match value {
        Some(value) => with_value(fields, value),
        None => fields,
    }
}

fn row(version: &KeyVersion) -> [String; 5] {
    let value = match &version.value {
        Some(value) => list::short(&String::from_utf8_lossy(value)),
        None if version.lease != 0 => format!("(deleted, had the lease {:x})", version.lease),
        None => "(deleted)".to_owned(),
    };
    [
        version.revision.to_string(),
        list::time(version.time_ms),
        version.user.clone(),
        version.address.clone(),
        value,
    ]
}

/// Returns the newest version whose time is earlier than that of the version before it. `versions` are newest first.
fn first_before_its_predecessor(versions: &[KeyVersion]) -> Option<&KeyVersion> {
    let mut pairs = versions.iter().zip(versions.iter().skip(1));
    let (newer, _) = pairs.find(|(newer, older)| newer.time_ms.is_some() && newer.time_ms < older.time_ms)?;
    Some(newer)
}

impl HistoryArgs {
    pub(super) async fn run(self, context: &Context) -> Result<()> {
        let versions = context.store().await?.history(self.key.as_bytes(), self.limit).await?;
        let titles = ["REVISION", "TIME", "USER", "ADDRESS", "VALUE"];
        context
            .printer
            .print_list(titles, versions.iter().map(row), || versions.iter().map(document).collect())?;

        if let Some(newer) = first_before_its_predecessor(&versions) {
            note(&format!("the leader's clock has stepped back; before_revision={}", newer.revision));
        }
        match versions.len() {
            0 => note_with_environment("key has no versions since the last compaction"),
            count if count == self.limit as usize => note("older versions may exist, --limit 0 shows all"),
            _ => {}
        }
        Ok(())
    }
}

impl UndoArgs {
    pub(super) async fn run(self, context: &Context) -> Result<()> {
        let store = context.store().await?;
        let key = self.key.as_bytes();
        let revision = match self.at {
            Some(time) => Some(revision_at(&store, &Keys::one(key), time).await?),
            None => self.rev,
        };
        let version = store.undo(key, revision).await?;

        let restored = if version.value.is_some() { "value" } else { "deletion" };
        context.printer.print(
            || plain::lines([format!("restored the {restored} of revision {}", version.revision)]),
            || document(&version),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_is_absolute_or_in_the_past() {
        assert_eq!(time("1970-01-01T01:00:02+01:00"), Ok(2000));
        assert_eq!(time(&list::time(Some(1_800_000_000_123))), Ok(1_800_000_000_123));
        assert!(time("2 days ago").unwrap() < time("1h30m ago").unwrap());
        for text in ["10m", "", "41", "19999 years ago"] {
            time(text).expect_err(text);
        }
    }
}
