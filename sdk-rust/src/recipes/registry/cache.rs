//! The cache file of a service's instances, and its age (R-26). Go reads and writes the same file.
//!
//! A file has two lines of JSON: the format and the hash of the second line, and then the content. It holds the records
//! as the store does, before any filter.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::clock::{BootInstant, SKEW_MAX_MS, now_ms};
use crate::kv::KeyValue;
use crate::recipes::cache_files::{self, NAME_HASH_CHARS};
use crate::recipes::hash::sha256_hex;

const FORMAT: u32 = 1;
const BOOT_ID_FILE: &str = "/proc/sys/kernel/random/boot_id";
const DAMAGED: &str = "file is truncated or damaged";
const NO_FILE: &str = "no file for this service and these endpoints";

/// A point in time on two clocks, so that its age is known to another process, and no step of one clock lowers it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Stamp {
    wall_ms: i64,
    /// Identifies one boot of one machine; empty if the system has no such id.
    boot_id: String,
    boot_ms: u64,
}

impl Stamp {
    pub fn now() -> Self {
        let boot_id = std::fs::read_to_string(BOOT_ID_FILE).unwrap_or_default().trim().to_owned();
        Self { wall_ms: now_ms(), boot_id, boot_ms: boot_ms(BootInstant::now()) }
    }

    /// Returns the greater age by the two clocks, or `None` if only the wall clock can tell, and was set back.
    fn age(&self, now: &Self) -> Option<Duration> {
        let wall_ms = now.wall_ms.saturating_sub(self.wall_ms);
        let is_same_boot = !self.boot_id.is_empty() && self.boot_id == now.boot_id;
        let boot_ms = now.boot_ms.checked_sub(self.boot_ms).filter(|_| is_same_boot);
        if boot_ms.is_none() && wall_ms < -SKEW_MAX_MS {
            return None;
        }
        Some(Duration::from_millis(wall_ms.max(0).unsigned_abs().max(boot_ms.unwrap_or(0))))
    }

    /// Returns the time from this stamp, which this process has made, to `later`.
    pub fn until(&self, later: BootInstant) -> Duration {
        Duration::from_millis(boot_ms(later).saturating_sub(self.boot_ms))
    }
}

fn boot_ms(instant: BootInstant) -> u64 {
    Duration::from_nanos(instant.as_nanos()).as_millis() as u64
}

impl std::fmt::Display for Stamp {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:.0}", jiff::Timestamp::from_millisecond(self.wall_ms).unwrap_or_default())
    }
}

#[derive(Serialize, Deserialize)]
struct Header {
    format: u32,
    #[serde(default)]
    sha256: String,
}

/// The instances of a service, or of a namespace, at one time.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Content {
    /// In hexadecimal digits.
    pub cluster_id: String,
    /// The writer's endpoints. They identify the cluster while the store doesn't tell its id.
    pub endpoints: Vec<String>,
    /// The [`Cache::selection`] of the writer.
    pub selection: String,
    pub revision: i64,
    /// When the records were last known to be current.
    pub current_at: Stamp,
    pub records: Vec<CachedRecord>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct CachedRecord {
    key: String,
    value: String,
    lease: i64,
    /// For an expired instance, the age at which it goes out of use (R-18).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    max_age_ms: Option<u64>,
}

impl CachedRecord {
    /// Valid records are UTF-8 in every layout.
    pub fn new(kv: &KeyValue, max_age: Option<Duration>) -> Self {
        Self {
            key: String::from_utf8_lossy(&kv.key).into_owned(),
            value: String::from_utf8_lossy(&kv.value).into_owned(),
            lease: kv.lease,
            max_age_ms: max_age.map(|age| age.as_millis() as u64),
        }
    }

    /// Returns the age at which the record goes out of use.
    pub fn max_age(&self, of_cache: Duration) -> Duration {
        self.max_age_ms.map_or(of_cache, |ms| of_cache.min(Duration::from_millis(ms)))
    }

    pub fn into_key_value(self) -> KeyValue {
        KeyValue { key: self.key.into(), value: self.value.into(), lease: self.lease, ..KeyValue::default() }
    }
}

impl Content {
    fn encode(&self) -> Vec<u8> {
        let body = serde_json::to_string(self).expect("texts are JSON");
        let header = Header { format: FORMAT, sha256: sha256_hex(body.as_bytes()) };
        format!("{}\n{body}\n", serde_json::to_string(&header).expect("texts are JSON")).into_bytes()
    }

    fn decode(bytes: &[u8]) -> Result<Self, String> {
        let (header, body) =
            std::str::from_utf8(bytes).ok().and_then(|text| text.split_once('\n')).ok_or(DAMAGED)?;
        let header: Header = serde_json::from_str(header).map_err(|_| DAMAGED)?;
        if header.format != FORMAT {
            return Err(format!("file is from another release format={} supported={FORMAT}", header.format));
        }

        let body = body.trim_end();
        if header.sha256 != sha256_hex(body.as_bytes()) {
            return Err(DAMAGED.to_owned());
        }
        serde_json::from_str(body).map_err(|_| DAMAGED.to_owned())
    }
}

/// Finds the file of one service, or of a whole namespace.
#[derive(Clone, Debug)]
pub(super) struct Cache {
    pub dir: PathBuf,
    pub max_age: Duration,
    /// See [`selection`].
    pub selection: String,
    pub endpoints: Vec<String>,
    pub bytes_max: usize,
}

/// Returns the hash that names a file. The key prefix includes the environment, and `service` is empty for all.
pub(super) fn selection(key_prefix: &[u8], namespace: &str, service: &str) -> String {
    let parts = [key_prefix, namespace.as_bytes(), service.as_bytes()];
    sha256_hex(parts.map(sha256_hex).concat().as_bytes())
}

impl Cache {
    fn file_name(&self) -> String {
        format!("instances@{}.jsonl", &self.selection[..NAME_HASH_CHARS])
    }

    pub fn write(
        &self,
        cluster_id: u64,
        revision: i64,
        current_at: Stamp,
        records: Vec<CachedRecord>,
    ) -> io::Result<()> {
        let content = Content {
            cluster_id: format!("{cluster_id:x}"),
            endpoints: self.endpoints.clone(),
            selection: self.selection.clone(),
            revision,
            current_at,
            records,
        };
        cache_files::write(&self.dir, cluster_id, &self.file_name(), &content.encode())
    }

    /// Returns the youngest content of this cluster with its age, or why there is none. A `cluster_id` of 0 is unknown.
    pub fn read(&self, cluster_id: u64, now: &Stamp) -> Result<(Content, Duration), String> {
        let dir = &self.dir;
        let paths =
            cache_files::find(dir, &self.file_name()).map_err(|error| format!("{error} dir={dir:?}"))?;

        let mut fault = format!("{NO_FILE} dir={dir:?}");
        let mut usable = Vec::new();
        for path in paths {
            let bytes = cache_files::read(&path, self.bytes_max).map_err(|error| error.to_string());
            match bytes.and_then(|bytes| self.check(Content::decode(&bytes)?, cluster_id, now)) {
                Ok(found) => usable.extend(found),
                Err(cause) => fault = format!("{cause} file={path:?}"),
            }
        }
        usable.into_iter().min_by_key(|(_, age)| *age).ok_or(fault)
    }

    /// Returns `None` for the content of another cluster or service.
    fn check(
        &self,
        content: Content,
        cluster_id: u64,
        now: &Stamp,
    ) -> Result<Option<(Content, Duration)>, String> {
        let is_own_cluster = match cluster_id {
            0 => content.endpoints.iter().any(|endpoint| self.endpoints.contains(endpoint)),
            known => content.cluster_id == format!("{known:x}"),
        };
        if !is_own_cluster || content.selection != self.selection {
            return Ok(None);
        }

        let current_at = &content.current_at;
        match current_at.age(now) {
            None => Err(format!("file is from the future, check the clock current_at={current_at}")),
            Some(age) if age >= self.max_age => {
                Err(format!("instances are too old current_at={current_at} max_age={:?}", self.max_age))
            }
            Some(age) => Ok(Some((content, age))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;
    use std::path::Path;

    const HOUR: Duration = Duration::from_secs(3600);
    const WRITTEN_MS: i64 = 1_800_000_000_000;
    const SAMPLE: &str = "../sdk-go/testdata/instance-cache";

    fn stamp(wall_seconds: i64, boot_id: &str, boot_seconds: u64) -> Stamp {
        Stamp {
            wall_ms: WRITTEN_MS + wall_seconds * 1000,
            boot_id: boot_id.into(),
            boot_ms: boot_seconds * 1000,
        }
    }

    fn cache(dir: &Path) -> Cache {
        Cache {
            dir: dir.to_owned(),
            max_age: HOUR,
            selection: selection(b"", "default", "gw"),
            endpoints: vec!["http://a:2379".into(), "http://b:2379".into()],
            bytes_max: 1 << 20,
        }
    }

    fn records() -> Vec<CachedRecord> {
        let record = |id: &str, max_age_ms| CachedRecord {
            key: format!("services/default/gw/{id}"),
            value: format!(r#"{{"Addr":"{id}:80"}}"#),
            lease: 7,
            max_age_ms,
        };
        vec![record("one", None), record("two", Some(60_000))]
    }

    fn written() -> (tempfile::TempDir, Cache) {
        let dir = tempfile::tempdir().unwrap();
        let cache = cache(dir.path());
        cache.write(0xabc, 9, stamp(0, "boot", 100), records()).unwrap();
        (dir, cache)
    }

    #[test]
    fn r_26_the_sample_of_format_1_is_read_and_written() {
        let sample = cache(&Path::new(env!("CARGO_MANIFEST_DIR")).join(SAMPLE));
        let (content, age) = sample.read(0, &stamp(5, "boot", 105)).unwrap();
        assert_eq!((content.revision, content.records, age), (9, records(), Duration::from_secs(5)));

        let (_dir, own) = written();
        let text = |cache: &Cache| fs::read_to_string(cache.dir.join("abc").join(cache.file_name())).unwrap();
        assert_eq!(text(&own), text(&sample));
    }

    #[test]
    fn r_26_no_step_of_a_clock_makes_the_cache_younger() {
        let (_dir, cache) = written();
        let age = |now: Stamp| cache.read(0, &now).map(|(_, age)| age.as_secs());
        assert_eq!(age(stamp(-9000, "boot", 160)), Ok(60), "the wall clock was set back");
        assert_eq!(age(stamp(60, "boot", 101)), Ok(60), "the virtual machine was paused");
        assert_eq!(age(stamp(60, "other", 9000)), Ok(60), "another boot");
        assert!(age(stamp(1, "boot", 3700)).unwrap_err().contains("too old"));
        assert!(age(stamp(3600, "other", 1)).unwrap_err().contains("too old"));
        assert!(age(stamp(-60, "other", 1)).unwrap_err().contains("check the clock"));
    }

    #[test]
    fn r_26_clusters_environments_and_namespaces_have_their_own_entries() {
        let (_dir, own) = written();
        let now = stamp(1, "boot", 101);
        let of = |selection| Cache { selection, ..own.clone() };
        for other in [
            of(selection(b"prod/", "default", "gw")),
            of(selection(b"", "other", "gw")),
            of(selection(b"", "default", "")),
            of(selection(b"", "defaultg", "w")),
            Cache { endpoints: vec!["http://c:2379".into()], ..own.clone() },
        ] {
            assert!(other.read(0, &now).unwrap_err().contains(NO_FILE), "{other:?}");
        }
        assert!(own.read(0xdef, &now).unwrap_err().contains(NO_FILE));
        assert!(Cache { endpoints: vec!["http://b:2379".into()], ..own.clone() }.read(0, &now).is_ok());
    }

    #[test]
    fn r_26_any_damage_is_reported_with_the_file() {
        let (_dir, cache) = written();
        let path = cache.dir.join("abc").join(cache.file_name());
        let intact = fs::read(&path).unwrap();
        let fault = |bytes: &[u8]| {
            fs::write(&path, bytes).unwrap();
            cache.read(0, &stamp(1, "boot", 101)).unwrap_err()
        };

        for at in 0..intact.len() - 1 {
            let mut flipped = intact.clone();
            flipped[at] ^= 1;
            assert!(fault(&flipped).contains(&cache.file_name()), "at={at}");
            assert!(fault(&intact[..at]).contains(DAMAGED), "at={at}");
        }
        assert!(fault(b"{\"format\":2}\n").contains("format=2"));
    }
}
