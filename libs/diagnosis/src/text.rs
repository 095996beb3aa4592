//! The wording that advice shares with the command line and the log.

use folkmoot_proto::etcdserverpb::damage_status::Repair;
use jiff::Timestamp;
use jiff::tz::TimeZone;

/// Formats a time with its zone, because the reader may be on another machine.
pub(crate) fn time(time_ms: i64) -> String {
    let Ok(time) = Timestamp::from_millisecond(time_ms) else { return String::new() };
    time.to_zoned_datetime(TimeZone::system()).strftime("%F %T %Z").to_string()
}

/// Formats a size in decimal units, such as `2.1 GB`.
pub fn size(bytes: u64) -> String {
    const UNITS: [&str; 7] = ["B", "kB", "MB", "GB", "TB", "PB", "EB"];
    /// The smallest number that rounds to 10.0.
    const TWO_DIGITS: f64 = 9.95;

    let mut scaled = bytes as f64;
    let mut unit = 0;
    while scaled >= 1000.0 && unit + 1 < UNITS.len() {
        scaled /= 1000.0;
        unit += 1;
    }

    let decimals = if unit > 0 && scaled < TWO_DIGITS { 1 } else { 0 };
    format!("{scaled:.decimals$} {}", UNITS[unit])
}

/// Escapes control characters, with which another client could forge a row or steer the terminal.
pub fn printable(text: &str) -> String {
    let mut out = String::new();
    for character in text.chars() {
        if character.is_control() && character != '\t' {
            out.extend(character.escape_default());
        } else {
            out.push(character);
        }
    }
    out
}

/// Returns the state of a repair, and what an operator should do about it.
pub fn describe_repair(repair: Repair) -> &'static str {
    match repair {
        Repair::NoMajority => "the repair waits until a majority of the voters is reachable and intact",
        Repair::Disabled => {
            "automatic repair is off: check the disk, then restart the member with --auto-repair=true, or disarm its \
             CORRUPT alarm if it has one"
        }
        Repair::Repeated => {
            "this is the second damage within a day, so the disk is probably failing: replace the member, or delete \
             member/repaired in its data directory to permit another repair"
        }
        Repair::MixedVersions => {
            "the repair waits until all members run the same version: finish the upgrade"
        }
        Repair::Queued => "the repair waits for another member, which is damaged too or does not reply",
        Repair::NeedsAllVoters => {
            "the repair of the log waits until all other voters follow one leader: start any that are down, or replace \
             this member if one is gone or has lost its log too"
        }
        Repair::Running => "the member is repairing itself with the leader's data: check its disk",
    }
}
