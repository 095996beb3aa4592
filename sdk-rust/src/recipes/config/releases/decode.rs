//! Decodes single keys of a namespace, for the timeline. Nothing here returns the value of an item.

use super::history::Release;
use super::ledger::{self, Record};
use super::report::{Phase, REPORT_BYTES_MAX, Report};
use crate::kv::KeyValue;
use crate::recipes::config::namespace::{HEAD, READERS, RECORDS, check_namespace, key_of};

/// A key whose changes are events of a configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConfigKey<'a> {
    /// Each release writes it, and only the deletion of the namespace deletes it.
    Head,
    /// The item with this path.
    Item(&'a str),
    /// The record of the release with this number.
    Release(i64),
    /// The report of a reader.
    Report,
}

impl<'a> ConfigKey<'a> {
    /// Returns the namespace, if `key` is one of these keys.
    pub fn parse(key: &'a str) -> Option<(&'a str, Self)> {
        let (namespace, name) = key.strip_prefix("config/")?.split_once('/')?;
        check_namespace(namespace).ok()?;

        let kind = if name == HEAD {
            Self::Head
        } else if let Some(path) = name.strip_prefix("items/") {
            Self::Item(path)
        } else if let Some(number) = name.strip_prefix(RECORDS) {
            Self::Release(number.parse().ok()?)
        } else if name.starts_with(READERS) {
            Self::Report
        } else {
            return None;
        };
        Some((namespace, kind))
    }

    /// Returns the key of [`ConfigKey::Head`].
    pub fn head(namespace: &str) -> String {
        key_of(namespace, HEAD)
    }

    /// Decodes a [`ConfigKey::Release`], with the stated author as its author; `None` if it is damaged.
    pub fn release(number: i64, kv: &KeyValue) -> Option<Release> {
        let record: Record = ledger::decode(kv).ok()?;
        Some(Release::of(number, Record { revision: kv.mod_revision, ..record }))
    }

    /// Returns whether secrets were removed from a [`ConfigKey::Release`], which is then no new release.
    pub fn is_purged(kv: &KeyValue) -> bool {
        ledger::decode::<Record>(kv).is_ok_and(|record| !record.purged.is_empty())
    }

    /// Returns the rejection in a [`ConfigKey::Report`]. A reader that only follows another's rejection has none.
    pub fn rejection(kv: &KeyValue) -> Option<ReportedRejection> {
        if kv.value.len() > REPORT_BYTES_MAX {
            return None;
        }
        let report: Report = ledger::decode(kv).ok()?;
        let reason = report.rejection.filter(|_| report.phase != Phase::Stopped)?;
        Some(ReportedRejection {
            reader: report.identity.id,
            release: report.release,
            revision: report.revision,
            reason,
        })
    }
}

/// A reader's rejection of a configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReportedRejection {
    /// Id of the reader.
    pub reader: String,
    /// The release that it has accepted last; 0 for none.
    pub release: i64,
    /// Revision of the rejected configuration.
    pub revision: i64,
    /// The reason, in which the reader has hidden the values.
    pub reason: String,
}
