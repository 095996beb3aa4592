//! On-disk cache of the last accepted configuration, so that a process can start while the store is unavailable.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use folkmoot_formats::limits::TREE_BYTES_MAX;
use folkmoot_formats::tree::Items;
use serde::{Deserialize, Serialize};

use crate::recipes::cache_files::{self, NAME_HASH_CHARS};
use crate::recipes::config::namespace::is_plain;
use crate::recipes::hash::sha256_hex;

const FORMAT: u32 = 2;
/// Limits the file for each namespace. It leaves room for Base64 and for ciphertexts.
const NAMESPACE_BYTES_MAX: usize = 4 * TREE_BYTES_MAX;

/// Identifies a cached configuration. Several applications may share the directory, so a cache file is used only if its
/// namespaces and key prefix match.
#[derive(Clone, Debug)]
pub(crate) struct Cache {
    pub dir: PathBuf,
    /// Namespaces, from lowest to highest precedence. The file is named after the last one.
    pub namespaces: Vec<String>,
    /// Key prefix of the client.
    pub prefix: Bytes,
    /// Readers with other profiles accept other releases, so they use another file.
    pub profiles: Vec<String>,
    /// The client's endpoints, used to pick a file when the directory holds files from several clusters. The cluster id
    /// cannot be used for that, because it is unknown until the store responds.
    pub endpoints: Vec<String>,
}

/// Content of a cache file.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Cached {
    pub cluster_id: u64,
    pub revision: i64,
    /// Items by namespace.
    pub layers: BTreeMap<String, Items>,
    /// The release of each namespace.
    pub releases: Vec<i64>,
    /// Whether a reader in a rolling restart has written it, after a health check period. Other readers cache all that
    /// is valid.
    pub has_passed_check: bool,
}

#[derive(Serialize, Deserialize)]
struct File {
    format: u32,
    cluster_id: String,
    revision: i64,
    sha256: String,
    content: Content,
    #[serde(default)]
    releases: Vec<i64>,
    #[serde(default)]
    has_passed_check: bool,
}

#[derive(Serialize, Deserialize)]
struct Content {
    endpoints: Vec<String>,
    /// Encoded in Base64, like the items.
    prefix: String,
    layers: BTreeMap<String, BTreeMap<String, String>>,
}

/// A valid file of this configuration.
struct Found {
    cached: Cached,
    modified: std::time::SystemTime,
    lists_own_endpoint: bool,
}

impl Content {
    fn digest(&self) -> String {
        sha256_hex(&serde_json::to_vec(self).expect("texts are JSON"))
    }
}

impl Cache {
    /// Returns the file name: the last namespace, plus a hash if there are other namespaces, profiles or a key prefix.
    fn file_name(&self) -> String {
        let namespace = self.namespaces.last().expect("there is at least one");
        let is_plain = is_plain(namespace);
        if self.prefix.is_empty() && self.namespaces.len() == 1 && self.profiles.is_empty() && !is_plain {
            return format!("{namespace}.json");
        }

        let mut identity = self.namespaces.join("/").into_bytes();
        identity.push(b'/');
        identity.extend_from_slice(&self.prefix);
        for profile in &self.profiles {
            identity.push(0);
            identity.extend_from_slice(profile.as_bytes());
        }

        let name = if is_plain { "keys" } else { namespace.as_str() };
        format!("{name}@{}.json", &sha256_hex(&identity)[..NAME_HASH_CHARS])
    }

    /// Writes the file atomically, readable only by this user.
    pub fn write(&self, cached: &Cached) -> std::io::Result<()> {
        let encode = |items: &Items| {
            items.iter().map(|(path, bytes)| (path.clone(), STANDARD.encode(bytes))).collect()
        };
        let layers = cached.layers.iter().map(|(name, items)| (name.clone(), encode(items))).collect();
        let prefix = STANDARD.encode(&self.prefix);
        let content = Content { endpoints: self.endpoints.clone(), prefix, layers };
        let file = File {
            format: FORMAT,
            cluster_id: format!("{:x}", cached.cluster_id),
            revision: cached.revision,
            sha256: content.digest(),
            content,
            releases: cached.releases.clone(),
            has_passed_check: cached.has_passed_check,
        };

        let text = serde_json::to_vec_pretty(&file).expect("texts are JSON");
        cache_files::write(&self.dir, cached.cluster_id, &self.file_name(), &text)
    }

    /// Returns the newest valid file of this configuration.
    ///
    /// If there are several files, only those that list one of this client's endpoints are considered.
    pub fn read(&self) -> Option<Cached> {
        let paths = cache_files::find(&self.dir, &self.file_name()).ok()?;
        let mut files: Vec<_> = paths.iter().filter_map(|path| self.load(path)).collect();
        if files.len() > 1 {
            files.retain(|file| file.lists_own_endpoint);
        }

        let newest = files.into_iter().max_by_key(|file| file.modified)?;
        Some(newest.cached)
    }

    /// Reads a cache file if it is valid and belongs to this configuration.
    fn load(&self, path: &Path) -> Option<Found> {
        let modified = fs::metadata(path).ok()?.modified().ok()?;
        let bytes = cache_files::read(path, NAMESPACE_BYTES_MAX * self.namespaces.len()).ok()?;
        let File { format, cluster_id, revision, sha256, content, releases, has_passed_check } =
            serde_json::from_slice(&bytes).ok()?;
        if format != FORMAT || sha256 != content.digest() || !self.is_ours(&content) {
            return None;
        }

        let mut layers = BTreeMap::new();
        for (name, items) in content.layers {
            let mut decoded = Items::new();
            for (path, text) in items {
                decoded.insert(path, STANDARD.decode(text).ok()?.into());
            }
            layers.insert(name, decoded);
        }

        let cluster_id = u64::from_str_radix(&cluster_id, 16).ok()?;
        let cached = Cached { cluster_id, revision, layers, releases, has_passed_check };
        let lists_own_endpoint = content.endpoints.iter().any(|endpoint| self.endpoints.contains(endpoint));
        Some(Found { cached, modified, lists_own_endpoint })
    }

    /// Returns whether a file has this client's key prefix, and all of its namespaces.
    fn is_ours(&self, content: &Content) -> bool {
        content.prefix == STANDARD.encode(&self.prefix)
            && self.namespaces.iter().all(|name| content.layers.contains_key(name))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt as _;
    use std::path::Path;

    fn cached() -> Cached {
        let items = Items::from([("a".to_owned(), "1".into()), ("b.bin".to_owned(), vec![0, 255].into())]);
        Cached {
            cluster_id: 0xabc,
            revision: 7,
            layers: BTreeMap::from([("gw".to_owned(), items)]),
            releases: vec![3],
            has_passed_check: true,
        }
    }

    fn cache(dir: &Path) -> Cache {
        Cache {
            dir: dir.to_owned(),
            namespaces: vec!["gw".to_owned()],
            prefix: Bytes::new(),
            profiles: Vec::new(),
            endpoints: vec!["http://a:2379".to_owned(), "http://b:2379".to_owned()],
        }
    }

    #[test]
    fn cf_6_the_cache_file_round_trips_and_is_private() {
        let dir = tempfile::tempdir().unwrap();
        cache(dir.path()).write(&cached()).unwrap();
        assert_eq!(cache(dir.path()).read(), Some(cached()));
        let mode = fs::metadata(dir.path().join("abc/gw.json")).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        assert_eq!(fs::read_dir(dir.path().join("abc")).unwrap().count(), 1, "no temporary file");
    }

    #[test]
    fn cf_6_a_damaged_or_newer_cache_file_is_ignored() {
        let dir = tempfile::tempdir().unwrap();
        let cache = cache(dir.path());
        cache.write(&cached()).unwrap();
        let path = dir.path().join("abc/gw.json");
        let text = fs::read_to_string(&path).unwrap();
        for damaged in [
            &text[..text.len() / 2],
            &text.replace("MQ==", "Mg=="),
            &text.replace("\"format\": 2", "\"format\": 3"),
        ] {
            fs::write(&path, damaged).unwrap();
            assert_eq!(cache.read(), None);
        }
        assert_eq!(Cache { namespaces: vec!["other".to_owned()], ..cache }.read(), None);
    }

    #[test]
    fn cf_6_the_cache_of_another_configuration_or_cluster_is_ignored() {
        let dir = tempfile::tempdir().unwrap();
        let plain = cache(dir.path());
        plain.write(&cached()).unwrap();
        let moved = Cache { endpoints: vec!["http://c:2379".into()], ..plain.clone() };
        assert_eq!(moved.read(), Some(cached()), "only one cluster is cached");
        let tenant = Cache { prefix: "t1/".into(), ..plain.clone() };
        let over = |base: &str| Cache { namespaces: vec![base.into(), "gw".into()], ..plain.clone() };
        let dev = Cache { profiles: vec!["dev".into()], ..plain.clone() };
        for other in [&tenant, &dev, &over("eu")] {
            assert_eq!(other.read(), None, "{other:?}");
        }
        // Each configuration has a file of its own, so none overwrites another.
        let mut layered = cached();
        layered.layers.insert("eu".to_owned(), Items::new());
        over("eu").write(&layered).unwrap();
        tenant.write(&Cached { revision: 8, ..cached() }).unwrap();
        assert_eq!(over("eu").read(), Some(layered));
        assert_eq!(over("us").read(), None);
        assert_eq!(tenant.read().map(|cached| cached.revision), Some(8));
        assert_eq!(plain.read(), Some(cached()));
        // With files from two clusters, a client reads the file that matches its endpoints, or nothing if neither file
        // matches.
        let other = Cached { cluster_id: 0xdef, revision: 9, ..cached() };
        moved.write(&other).unwrap();
        assert_eq!((plain.read(), moved.read()), (Some(cached()), Some(other)));
        assert_eq!(Cache { endpoints: vec!["http://d:2379".into()], ..plain.clone() }.read(), None);
    }
}
