//! Decodes single keys of a job, for the timeline.

use bytes::Bytes;

use super::record::{JobKeys, JobRun, Record};
use crate::error::Result;
use crate::kv::{KeyValue, Keys};

/// A key whose changes are events of a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JobKey {
    /// The record of the last run. It exists as long as the job does.
    Last,
    /// Exists while the job is paused.
    Paused,
    /// Exists from the request for a run until its claim.
    Requested,
    /// Exists from the request for this tick until its claim.
    RequestedTick(i64),
    /// The claim, with the replica as its value. An orderly end deletes it together with a put of [`JobKey::Last`].
    Runner,
}

impl JobKey {
    /// Returns the name of the job, if `key` has the form of one of these keys.
    pub fn parse(key: &str) -> Option<(&str, Self)> {
        let (name, segment) = key.rsplit_once('/')?;
        let kind = match segment {
            "last" => Self::Last,
            "paused" => Self::Paused,
            "requested" => Self::Requested,
            "runner" => Self::Runner,
            tick => return name.strip_suffix("/requested").zip(tick.parse().ok().map(Self::RequestedTick)),
        };
        Some((name, kind))
    }

    /// Returns one range that contains these keys of a job, and not its earlier runs.
    pub fn range(name: &str) -> Keys {
        let keys = JobKeys::of(name);
        Keys::range(keys.last..=keys.runner)
    }

    /// Returns the key of [`JobKey::Last`].
    pub fn last(name: &str) -> String {
        JobKeys::of(name).last
    }

    /// Decodes a value of [`JobKey::Last`]; `None` before the first run. Fails if it is damaged.
    pub fn run(value: &Bytes) -> Result<Option<JobRun>> {
        Ok(record(value)?.map(|record| record.run))
    }

    /// Returns the end of the last overrun in a value of [`JobKey::Last`], unless the job has recovered since.
    pub fn last_overrun_ms(value: &Bytes) -> Option<i64> {
        Some(record(value).ok()??.overruns?.until_ms)
    }

    /// Returns whether a value of [`JobKey::Last`] is that of a run that its replica gave up in an orderly stop.
    pub fn is_stopped(value: &Bytes) -> bool {
        record(value).ok().flatten().is_some_and(|record| record.is_stopped)
    }
}

fn record(value: &Bytes) -> Result<Option<Record>> {
    Record::parse(&KeyValue { value: value.clone(), ..KeyValue::default() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_keys_that_a_replica_writes_are_recognised_and_lie_in_the_range() {
        let keys = JobKeys::of("a/b");
        let (start, end) = JobKey::range("a/b").bounds();
        for (key, kind) in [
            (keys.last, JobKey::Last),
            (keys.paused, JobKey::Paused),
            (keys.requested, JobKey::Requested),
            (format!("{}7", keys.requested_ticks), JobKey::RequestedTick(7)),
            (keys.runner, JobKey::Runner),
        ] {
            assert_eq!(JobKey::parse(&key), Some(("a/b", kind)));
            assert!((&start[..]..&end[..]).contains(&key.as_bytes()), "{key}");
        }
        assert!(keys.runs.as_bytes() >= &end[..]);
    }
}
