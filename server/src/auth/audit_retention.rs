//! Keeps each caller's newest audit lines when rotation removes their file.
//!
//! The lines move to one more file, `audit.kept.log` beside `audit.log`, in which all callers have equal shares. A flood
//! therefore evicts only the lines of its own caller. The files are the whole state, so a restart resets no share.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader, BufWriter, Write as _};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use memchr::memmem::Finder;

use crate::limits::{Tenant, network_of};

/// Maximum size of the file with the kept lines.
const KEPT_BYTES_MAX: usize = 100 << 20;
/// The file has at least this many shares. It thus stays small during a flood, when each rotation rewrites it.
const SHARES_MIN: usize = 10;
/// Number of accounts from which on further addresses have one in common. Addresses need no credentials, so they could
/// otherwise reduce the shares of users to nothing.
const ACCOUNTS_WITH_ADDRESSES_MAX: usize = 256;
/// The same for users. It bounds the memory, because certificates can name any number of them.
const ACCOUNTS_MAX: usize = 16_384;

// JSON escapes the quotes within a text, so a caller cannot forge these patterns. A parser would be too slow for a flood.
static USER: LazyLock<Finder<'_>> = LazyLock::new(|| Finder::new(r#""user":"#));
static TENANT: LazyLock<Finder<'_>> = LazyLock::new(|| Finder::new(r#""tenant":"#));
static ADDRESS: LazyLock<Finder<'_>> = LazyLock::new(|| Finder::new(r#""address":"#));
static REVISION: LazyLock<Finder<'_>> = LazyLock::new(|| Finder::new(r#""revision":"#));

/// The holder of a share.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Account {
    tenant: Tenant,
    /// Writes have their own share, so that a caller cannot hide a change behind its reads.
    is_write: bool,
}

impl Account {
    /// Returns the account of a line: its tenant or user, or else its network. A line with a revision counts as a write.
    fn of(line: &[u8]) -> Self {
        let tenant = match text_field(line, &TENANT).or_else(|| text_field(line, &USER)) {
            Some(user) => Tenant::User(user.into()),
            None => {
                let peer = text_field(line, &ADDRESS).and_then(|text| text.parse::<SocketAddr>().ok());
                Tenant::Address(peer.map(|peer| network_of(peer.ip())))
            }
        };
        Self { tenant, is_write: REVISION.find(line).is_some() }
    }
}

/// Returns the JSON string that follows the pattern `name` in a line.
fn text_field(line: &[u8], name: &Finder<'_>) -> Option<String> {
    let start = name.find(line)? + name.needle().len();
    serde_json::Deserializer::from_slice(&line[start..]).into_iter().next()?.ok()
}

/// The size of the lines of each account, in bytes.
#[derive(Default)]
struct Sizes(BTreeMap<Account, usize>);

impl Sizes {
    /// Returns the size of the account to which a line belongs.
    fn of(&mut self, line: &[u8]) -> &mut usize {
        let mut account = Account::of(line);
        let is_user = matches!(account.tenant, Tenant::User(_));
        let accounts_max = if is_user { ACCOUNTS_MAX } else { ACCOUNTS_WITH_ADDRESSES_MAX };
        if self.0.len() >= accounts_max && !self.0.contains_key(&account) {
            // The table is full, so further callers share one account.
            account.tenant = Tenant::Address(None);
        }
        self.0.entry(account).or_default()
    }

    /// Returns the largest share with which all accounts fit. Small accounts leave their rest to the others.
    fn share_bytes(&self, capacity_bytes: usize) -> usize {
        let share_max = capacity_bytes / SHARES_MIN;
        let mut sizes: Vec<_> = self.0.values().map(|bytes| share_max.min(*bytes)).collect();
        sizes.sort_unstable();

        let mut free_bytes = capacity_bytes;
        for (index, bytes) in sizes.iter().enumerate() {
            let equal_share = free_bytes / (sizes.len() - index);
            if *bytes > equal_share {
                return equal_share;
            }
            free_bytes -= bytes;
        }
        share_max
    }
}

/// Adds the lines of the `expired` files of `log`, oldest file first, to the kept lines.
///
/// A failure is only logged: the expired files must be removed anyway, or they would fill the disk.
pub(super) fn keep_shares(log: &Path, expired: &[PathBuf]) {
    let kept = kept_path(log);
    let draft = log.with_extension("kept-draft");
    if let Err(error) = merge(&kept, &draft, expired, KEPT_BYTES_MAX) {
        tracing::error!(%error, path = %kept.display(), "cannot keep the lines of expired audit files, check the disk");
    }
}

fn kept_path(log: &Path) -> PathBuf {
    match log.extension() {
        Some(extension) => log.with_extension(format!("kept.{}", extension.display())),
        None => log.with_extension("kept"),
    }
}

/// Rewrites `kept` with the newest lines of each account from `kept` and `expired`, up to `capacity_bytes` in total.
/// Replaces it atomically, by way of `draft`.
fn merge(kept: &Path, draft: &Path, expired: &[PathBuf], capacity_bytes: usize) -> io::Result<()> {
    let mut sources = Vec::new();
    if kept.try_exists()? {
        sources.push(kept);
    }
    sources.extend(expired.iter().map(PathBuf::as_path));

    let mut sizes = Sizes::default();
    for_each_line(&sources, |line| {
        *sizes.of(line) += line.len();
        Ok(())
    })?;
    let share_bytes = sizes.share_bytes(capacity_bytes);
    let busiest = sizes.0.iter().max_by_key(|(_, bytes)| **bytes).map(|(account, _)| account.tenant.clone());

    // The name is fixed, so that a crash leaves at most one draft.
    let _ = fs::remove_file(draft);
    let (folder, name) = draft.parent().zip(draft.file_name()).ok_or(io::ErrorKind::InvalidInput)?;
    let (file, draft) = tempfile::Builder::new().prefix(name).rand_bytes(0).tempfile_in(folder)?.into_parts();
    let mut output = BufWriter::new(file);
    let mut removed_lines = 0_u64;
    for_each_line(&sources, |line| {
        // Lines come oldest first. Skip those of an account until its remaining lines fit its share.
        let remaining_bytes = sizes.of(line);
        if *remaining_bytes <= share_bytes {
            return output.write_all(line);
        }
        *remaining_bytes = remaining_bytes.saturating_sub(line.len());
        removed_lines += 1;
        Ok(())
    })?;
    output.into_inner()?.sync_all()?;
    draft.persist(kept)?;

    if removed_lines > 0
        && let Some(busiest) = busiest
    {
        tracing::info!(
            removed_lines,
            share_bytes,
            ?busiest,
            "removed the oldest audit lines of busy callers"
        );
    }
    Ok(())
}

fn for_each_line(files: &[&Path], mut visit: impl FnMut(&[u8]) -> io::Result<()>) -> io::Result<()> {
    let mut line = Vec::new();
    for path in files {
        let mut file = BufReader::new(File::open(path)?);
        while file.read_until(b'\n', &mut line)? > 0 {
            // A crash may have cut the last line, which must not merge with the first one of the next file.
            if !line.ends_with(b"\n") {
                line.push(b'\n');
            }
            visit(&line)?;
            line.clear();
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use rand::prelude::*;
    use serde_json::json;

    use super::*;

    #[test]
    fn floods_of_users_and_addresses_evict_only_their_own_oldest_lines() {
        const CAPACITY_BYTES: usize = 64 << 10;
        for (seed, flooders) in (0..).zip([1, 3, 40, 5000]) {
            let mut random = StdRng::seed_from_u64(seed);
            let folder = tempfile::tempdir().unwrap();
            let [kept, draft, old] = ["kept", "draft", "old"].map(|name| folder.path().join(name));
            let mut modest_lines = Vec::new();

            for round in 0..4 {
                let read = json!({ "user": "ann", "time": round }).to_string();
                let write = json!({ "user": "eve", "revision": round }).to_string();
                let mut lines = vec![read, write];
                modest_lines.extend(lines.clone());
                for _ in 0..2000 {
                    let address = Ipv4Addr::from_bits(random.random_range(0..flooders));
                    let forgery = r#"","user":"ann","revision":1"#;
                    let mut line = json!({ "address": format!("{address}:1"), "keys": [forgery] });
                    if random.random_bool(0.5) {
                        line["user"] = "eve".into();
                    }
                    lines.push(line.to_string());
                }
                let newest = json!({ "user": "eve", "time": round }).to_string();
                lines.push(newest.clone());
                fs::write(&old, lines.join("\n")).unwrap();

                merge(&kept, &draft, std::slice::from_ref(&old), CAPACITY_BYTES).unwrap();

                let text = fs::read_to_string(&kept).unwrap();
                assert!(text.len() <= CAPACITY_BYTES, "seed {seed}");
                for wanted in modest_lines.iter().chain([&newest]) {
                    assert_eq!(
                        text.lines().filter(|line| line == wanted).count(),
                        1,
                        "seed {seed}: {wanted}"
                    );
                }
            }
        }
    }

    #[test]
    fn the_kept_file_has_the_extension_of_the_log() {
        assert_eq!(kept_path(Path::new("/log/audit.json")), Path::new("/log/audit.kept.json"));
        assert_eq!(kept_path(Path::new("audit")), Path::new("audit.kept"));
    }
}
