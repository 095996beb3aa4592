//! Writes cluster files. A change replaces only its own lines, so that an operator's comments stay.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::ops::Range;
use std::os::unix::fs::{MetadataExt as _, fchown};
use std::path::{Path, PathBuf};

use tempfile::NamedTempFile;

use super::super::chosen::check_values;
use super::{Address, ClusterFile, FORMAT, Members, NO_BACKUPS, Secrets, read_text, unusable};

const INDENT: &str = "  ";

/// Returns the text of a new file, and its content.
pub fn new_text(
    voters: &Members,
    backup_to: Option<&str>,
    secrets: &Secrets,
) -> Result<(String, ClusterFile), String> {
    let members = String::from_iter(voters.iter().map(|(name, address)| entry(INDENT, name, address) + "\n"));
    let backup_to = serde_json::Value::from(backup_to.unwrap_or(NO_BACKUPS));
    let secrets = secrets.to_yaml();
    let text = format!(
        "\
# Every member of this Folkmoot cluster needs the same copy of this file. Whoever can read it controls the cluster.
# Keep one more copy in a safe place, because the backups can't be restored without it.
format: {FORMAT}

# Change these with `folkmoot cluster add` and `folkmoot cluster remove`.
members:
{members}
backup-to: {backup_to}

# Any other setting of `folkmoot serve`, such as `quota-backend-bytes: 8GiB`. Flags and variables override these.
settings:

# Change these only with `folkmoot cluster rotate`.
{secrets}"
    );
    let file = ClusterFile::parse(&text)?;
    Ok((text, file))
}

fn entry(indent: &str, name: &str, address: &Address) -> String {
    format!("{indent}{name}: \"{address}\"")
}

/// Returns the lines of a top-level key: its own, and all up to its last indented one.
pub(super) fn section(lines: &[impl AsRef<str>], key: &str) -> Option<Range<usize>> {
    let is_key = |line: &str| line.strip_prefix(key).is_some_and(|rest| rest.starts_with(':'));
    let start = lines.iter().position(|line| is_key(line.as_ref()))?;

    let mut end = start + 1;
    for (at, line) in lines.iter().map(AsRef::as_ref).enumerate().skip(end) {
        if is_blank(line) {
            continue;
        }
        if !line.starts_with(' ') {
            break;
        }
        end = at + 1;
    }
    Some(start..end)
}

fn is_blank(line: &str) -> bool {
    line.trim().is_empty() || line.trim_start().starts_with('#')
}

/// A change of a cluster file. Nothing is written before [`Self::save`].
pub struct Editor {
    path: PathBuf,
    lines: Vec<String>,
    file: ClusterFile,
    /// The folder, whose lock keeps two commands from undoing each other's change.
    folder: File,
}

impl Editor {
    pub fn open(path: &Path) -> Result<Self, String> {
        // A write replaces the target of a symbolic link, and not the link.
        let path = fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
        let folder =
            File::open(path.with_file_name(".")).map_err(|error| unusable(&path, &error.to_string()))?;
        // A file system without locks must not prevent a change.
        if let Err(fs::TryLockError::WouldBlock) = folder.try_lock() {
            return Err(unusable(&path, "another command is changing it, wait for that one"));
        }

        let text = read_text(&path)?;
        let file = ClusterFile::parse(&text).map_err(|reason| unusable(&path, &reason))?;
        // The command will ask to restart the members with this file.
        check_values(file.settings.0.clone()).map_err(|reason| unusable(&path, &reason))?;
        Ok(Self { lines: text.lines().map(str::to_owned).collect(), path, file, folder })
    }

    /// Returns the content, with the changes so far.
    pub fn file(&self) -> &ClusterFile {
        &self.file
    }

    pub fn add_member(&mut self, name: &str, address: &Address, is_observer: bool) -> Result<(), String> {
        let name = name.to_owned();
        super::check_members(self.file.members().chain([(&name, address)]))?;

        let key = if is_observer { "observers" } else { "members" };
        if let (None, Some(voters)) = (section(&self.lines, key), section(&self.lines, "members")) {
            self.lines.insert(voters.end, format!("{key}:"));
        }
        if let Some(lines) = section(&self.lines, key) {
            let last = &self.lines[lines.end - 1];
            let indent = if lines.len() > 1 { &last[..last.len() - last.trim_start().len()] } else { INDENT };
            self.lines.insert(lines.end, entry(indent, &name, address));
        }
        self.reread(|file| file.address_of(&name) == Some(address))
    }

    pub fn remove_member(&mut self, name: &str) -> Result<(), String> {
        let is_entry = |line: &str| {
            line.split_once(':').is_some_and(|(key, _)| key.trim().trim_matches(['"', '\'']) == name)
        };
        let sections = ["members", "observers"].into_iter().filter_map(|key| section(&self.lines, key));
        let found = sections.flat_map(|lines| lines.skip(1)).find(|at| is_entry(&self.lines[*at]));
        if let Some(at) = found {
            self.lines.remove(at);
        }
        self.reread(|file| file.address_of(name).is_none())
    }

    pub fn set_secrets(&mut self, secrets: &Secrets) -> Result<(), String> {
        if let Some(lines) = section(&self.lines, "secrets") {
            self.lines.splice(lines, secrets.to_yaml().lines().map(str::to_owned));
        }
        self.reread(|file| file.secrets.checksum() == secrets.checksum())
    }

    fn text(&self) -> String {
        self.lines.join("\n") + "\n"
    }

    /// Parses the changed lines, and checks that they have the intended meaning.
    fn reread(&mut self, is_intended: impl Fn(&ClusterFile) -> bool) -> Result<(), String> {
        let reason =
            "a command can't change this layout, so write it as YAML with each entry on its own line";
        self.file = ClusterFile::parse(&self.text())
            .ok()
            .filter(is_intended)
            .ok_or_else(|| unusable(&self.path, reason))?;
        Ok(())
    }

    /// Replaces the file atomically, with its owner and mode.
    pub fn save(self) -> Result<ClusterFile, String> {
        let write = || -> io::Result<()> {
            let before = fs::metadata(&self.path)?;
            let mut draft = NamedTempFile::new_in(self.path.with_file_name("."))?;
            draft.write_all(self.text().as_bytes())?;
            fchown(draft.as_file(), Some(before.uid()), Some(before.gid()))?;
            draft.as_file().set_permissions(before.permissions())?;
            draft.as_file().sync_all()?;

            draft.persist(&self.path)?;
            self.folder.sync_all()
        };
        write().map_err(|error| {
            format!(
                "cannot write the cluster file: {error}; run the command again as its owner; path={}",
                self.path.display()
            )
        })?;
        Ok(self.file)
    }
}
