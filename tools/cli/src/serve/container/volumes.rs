//! Finds a container's volumes, and refuses to start a member that would ignore etcd's data, or its own.

use std::fs;
use std::path::{Path, PathBuf};

use folkmoot_server::{Config, DataDir, etcd};
use folkmoot_text::shell_word;

use super::owner;
use crate::commands::import::beside_etcd::{IMPORTED, Receipt, etcd_dir_around};

/// An import writes this file last.
const MEMBER_META: &str = "member/meta";
/// Where the suggested command expects a snapshot.
const SNAPSHOT: &str = "/etcd.db";

const SYSTEM_MOUNTS: [&str; 3] = ["proc", "sys", "dev"];
/// Levels below a mount point that are searched for etcd's data. A volume at `/bitnami` has it in `etcd/data`.
const SEARCH_DEPTH: usize = 2;
/// Entries of each directory that are searched.
const SEARCH_ENTRIES_MAX: usize = 256;

/// The mount points of a container.
pub struct Volumes(Vec<PathBuf>);

impl Volumes {
    /// Reads the mount table of the container whose file system starts at `root`.
    pub fn read(root: &Path) -> Result<Self, String> {
        let table = fs::read(root.join("proc/mounts"))
            .map_err(|error| format!("cannot list the container's volumes: mount /proc; error={error}"))?;
        let table = String::from_utf8_lossy(&table);

        let points = table.lines().filter_map(|line| line.split(' ').nth(1)?.strip_prefix('/'));
        let is_system = |point: &str| SYSTEM_MOUNTS.iter().any(|system| Path::new(point).starts_with(system));
        let volumes = points.filter(|point| !point.is_empty() && !is_system(point));
        Ok(Self(volumes.map(|point| root.join(point.replace(r"\040", " "))).collect()))
    }

    /// Returns whether `path` is on a volume.
    pub fn contain(&self, path: &Path) -> bool {
        self.0.iter().any(|volume| path.starts_with(volume))
    }

    /// Fails if a volume has etcd's data or an import of it, which a start on the data directory would ignore.
    fn refuse_other_data(&self, config: &Config) -> Result<(), String> {
        let Some(found) = self.0.iter().find_map(|volume| find_old_data_dir(volume, SEARCH_DEPTH)) else {
            return Ok(());
        };

        let place = found.display();
        if has_import(&found) {
            return Err(format!(
                "a volume has imported data outside the data directory: set the data directory to {place}, or \
                 unmount the volume if you don't need it"
            ));
        }
        let is_in_image = true;
        Err(format!(
            "a volume has etcd's data outside the data directory: unmount it if you don't need it or have imported \
             it, or set the data directory to {place} and {}",
            import_advice(config, &found, is_in_image)
        ))
    }
}

/// Returns the directory to start on: the configured one, or the import inside it. Only a container has `volumes`.
///
/// # Errors
/// Starting would ignore etcd's data or an import of it, or serve an outdated import. The message says what to do.
pub fn member_dir(config: &Config, volumes: Option<&Volumes>) -> Result<PathBuf, String> {
    let dir = &config.data_dir;
    let outer = etcd_dir_around(dir);
    let etcd_dir = outer.as_deref().unwrap_or(dir);
    if has_import(etcd_dir) {
        let imported = if outer.is_some() { dir.clone() } else { dir.join(IMPORTED) };
        Receipt::check(etcd_dir, &imported)?;
        return Ok(imported);
    }

    // A member that bootstrapped in the import's place would later pass for an import.
    refuse_etcd_data(config, etcd_dir, volumes.is_some())?;
    if let Some(volumes) = volumes {
        volumes.refuse_other_data(config)?;
    }
    Ok(dir.clone())
}

/// Fails if a member would create a cluster next to data that a slip in `--name` or `--data-dir` has hidden.
pub fn refuse_nearby_data(config: &Config, has_default_dir: bool) -> Result<(), String> {
    let dir = &config.data_dir;
    if has_member(dir) || config.initial_cluster_state == "existing" {
        return Ok(());
    }

    let names =
        Vec::from_iter(config.initial_cluster.split(',').filter_map(|member| member.split('=').next()));
    // Any other empty member asks its peers or restores its backups, and may have moved its old data aside.
    let is_alone = names.len() == 1 && !config.backups.restore_if_empty;
    let refusal = |place: &str, other: &Path, separate: &str| {
        let other = shell_word(&other.display().to_string());
        Err(format!(
            "the data directory is new and empty, but {place} has data: to keep that data, pass --data-dir {other}; \
             for a separate store, {separate}"
        ))
    };

    let folder = dir.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."));
    if is_alone && has_member(folder) {
        return refusal("the one around it", folder, "pass a directory outside it");
    }
    if is_alone && let Some(inner) = find_dir(dir, SEARCH_DEPTH, has_member) {
        return refusal("one inside it", &inner, "pass an empty directory");
    }

    let has_other_data = |path: &PathBuf| {
        let is_default_dir = path.extension().is_some_and(|suffix| suffix == "folkmoot" || suffix == "etcd");
        let is_peer = path.file_stem().is_some_and(|stem| names.iter().any(|name| stem == name.trim()));
        let is_of_other_name = is_default_dir && !is_peer && (has_member(path) || etcd::has_data(path));
        is_of_other_name || (is_alone && has_member(path))
    };
    let siblings = || entries(dir.parent().unwrap_or(Path::new(""))).filter(|path| path != dir);
    if has_default_dir && let Some(other) = siblings().filter(has_other_data).min() {
        let own = shell_word(&dir.display().to_string());
        return refusal("one beside it", &other, &format!("pass --data-dir {own}"));
    }
    Ok(())
}

/// Returns the paths in a directory; none if it can't be read. An empty path is the working directory.
fn entries(dir: &Path) -> impl Iterator<Item = PathBuf> {
    dir.join(".").read_dir().into_iter().flatten().flatten().map(|entry| dir.join(entry.file_name()))
}

fn has_import(dir: &Path) -> bool {
    let imported = dir.join(IMPORTED);
    // The server reports or repairs a damaged directory.
    imported.exists() && DataDir::has_data(&imported).unwrap_or(true)
}

/// Fails if `dir` has etcd's data. The message says how to import it.
fn refuse_etcd_data(config: &Config, dir: &Path, is_in_image: bool) -> Result<(), String> {
    if !etcd::has_data(dir) {
        return Ok(());
    }

    let advice = import_advice(config, dir, is_in_image);
    if !dir.join(MEMBER_META).exists() {
        return Err(format!("the data directory belongs to etcd and was left untouched: {advice}"));
    }
    let member = dir.join("member");
    Err(format!(
        "the data directory has both etcd's data and Folkmoot's, and was left untouched: to keep Folkmoot's, move \
         snap and wal/*-*.wal out of {}; to use etcd's instead, {advice}",
        member.display()
    ))
}

/// Returns whether `dir` holds the files of a member, or an import.
pub fn has_member(dir: &Path) -> bool {
    dir.join(MEMBER_META).exists() || dir.join(IMPORTED).join(MEMBER_META).exists()
}

/// Returns a directory that has etcd's data, or an import of it.
fn find_old_data_dir(dir: &Path, depth: usize) -> Option<PathBuf> {
    find_dir(dir, depth, |dir| etcd::has_data(dir) || has_import(dir))
}

/// Returns `dir` if it is wanted, or else such a directory at most `depth` levels below it.
fn find_dir(dir: &Path, depth: usize, is_wanted: fn(&Path) -> bool) -> Option<PathBuf> {
    if is_wanted(dir) {
        return Some(dir.to_owned());
    }
    let depth = depth.checked_sub(1)?;
    let mut entries = dir.read_dir().ok()?.take(SEARCH_ENTRIES_MAX).flatten();
    entries.find_map(|entry| find_dir(&entry.path(), depth, is_wanted))
}

/// Says how to import etcd's directory `dir`. The text ends with the command.
fn import_advice(config: &Config, dir: &Path, is_in_image: bool) -> String {
    let text = |path: &Path| path.display().to_string();
    let flags = [
        ("data-dir", text(&dir.join(IMPORTED))),
        ("wal-dir", config.wal_dir.as_deref().map(text).unwrap_or_default()),
        ("storage-engine", config.storage_engine.map(|engine| engine.name().to_owned()).unwrap_or_default()),
        ("name", config.name.clone()),
        ("initial-advertise-peer-urls", config.initial_advertise_peer_urls.join(",")),
        ("initial-cluster", config.initial_cluster.clone()),
        ("initial-cluster-token", config.initial_cluster_token.clone()),
    ];
    let flags = flags.iter().filter(|(_, value)| !value.is_empty());
    let flags =
        Vec::from_iter(flags.map(|(flag, value)| format!("--{flag} {}", shell_word(value)))).join(" ");

    let discovers_peers = !config.discovery.srv.is_empty() || !config.discovery.endpoints.is_empty();
    // The directories of stopped members can differ, and without its log a directory may lack the last writes.
    let needs_snapshot = discovers_peers || config.initial_cluster.contains(',') || config.wal_dir.is_some();
    let how = if is_in_image {
        // The member will run as the user who imported it.
        let user = owner(&dir.join("member")).unwrap_or_default();
        let mount = if needs_snapshot { format!(" -v ./etcd.db:{SNAPSHOT}") } else { String::new() };
        format!("as with `docker compose run --rm --user {user}{mount} SERVICE COMMAND`")
    } else {
        "and then start again".to_owned()
    };
    if !needs_snapshot {
        let source = shell_word(&text(dir));
        return format!("import it by running this command once, {how}: folkmoot import {source} {flags}");
    }

    let guide = if is_in_image { "from-etcd-image" } else { "from-etcd" };
    let snapshot = if is_in_image { SNAPSHOT } else { "etcd.db" };
    let members = if discovers_peers { " --initial-cluster NAME=URL,..." } else { "" };
    format!(
        "import the same snapshot for every member, because etcd and Folkmoot can't form one cluster \
         (docs/guides/{guide}.md); save it from etcd, and run this command, {how}: folkmoot import {snapshot} {flags}{members}"
    )
}
