//! Reads the folder of `config apply`.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use folkmoot_client::recipes::config::Publish;
use folkmoot_client::unstable::config::DOCUMENT_SUFFIXES;

use super::{content, unreadable};
use crate::failure::{Failure, Result};
use crate::output::note;

/// Bounds `config apply` on a wrong folder, or on links that form a cycle.
const ENTRIES_MAX: usize = 10_000;
const BYTES_MAX: u64 = 64 << 20;

/// Files and folders of Windows and macOS, in lowercase.
const SYSTEM_NAMES: [&str; 4] = ["thumbs.db", "desktop.ini", "__macosx", "icon\r"];
/// Endings of the copies that editors, patches and package managers keep.
const COPY_ENDINGS: [&str; 15] = [
    "~",
    ".bak",
    ".orig",
    ".rej",
    ".swp",
    ".swo",
    ".rpmnew",
    ".rpmsave",
    ".dpkg-old",
    ".dpkg-new",
    ".dpkg-dist",
    "___jb_tmp___",
    "___jb_old___",
    ":zone.identifier",
    "\u{f03a}zone.identifier",
];
/// Endings that may also be a part of an item's name, as in `cache.tmp`. They mark a copy only after another suffix.
const SECOND_SUFFIXES: [&str; 4] = [".old", ".save", ".tmp", ".backup"];

/// Returns the last part of `dir`, or for a path such as `.` the name of the folder that it resolves to. The name of a
/// link counts, not that of its target.
pub fn name(dir: &Path) -> Result<String> {
    if let Some(name) = dir.file_name() {
        return Ok(name.display().to_string());
    }
    let absolute =
        dir.canonicalize().map_err(|error| Failure::new(format!("{error}; dir={}", dir.display())))?;
    Ok(absolute.file_name().unwrap_or_default().display().to_string())
}

/// Returns why a file or a folder is no item, if it isn't.
fn reason_to_skip(name: &str) -> Option<&'static str> {
    let name = name.to_lowercase();
    let is_copy = COPY_ENDINGS.iter().any(|ending| name.ends_with(ending))
        || SECOND_SUFFIXES
            .iter()
            .filter_map(|suffix| name.strip_suffix(suffix))
            .any(|stem| stem.contains('.'));
    let is_draft = name.starts_with("~$") || (name.starts_with('#') && name.ends_with('#'));

    if name.starts_with('.') {
        Some("a name that begins with a dot")
    } else if is_copy || is_draft || SYSTEM_NAMES.contains(&&*name) {
        Some("what an editor or a system has left behind")
    } else {
        None
    }
}

/// Returns a file whose name is that of a document with a tail, as in `db.yaml.1`, and that document.
///
/// Such a file would be one plain value, in which no schema finds the secrets. It may be meant, so it isn't skipped.
fn find_copy(items: &BTreeMap<String, String>) -> Option<(&str, &str)> {
    let is_document = |path: &str| {
        let suffix = path.rsplit_once('.').map_or("", |(_, suffix)| suffix);
        DOCUMENT_SUFFIXES.iter().any(|known| known.eq_ignore_ascii_case(suffix))
    };
    items.keys().find_map(|path| {
        if is_document(path) {
            let (original, _) = items.get_key_value(&original_of(path)?)?;
            return Some((&**path, &**original));
        }
        let mut starts =
            path.match_indices(|letter: char| !letter.is_alphanumeric()).map(|(end, _)| &path[..end]);
        Some((&**path, starts.find(|start| is_document(start) && items.contains_key(*start))?))
    })
}

/// Returns `db.yaml` for the names that file managers and browsers give to its copy, such as `db copy.yaml`.
fn original_of(path: &str) -> Option<String> {
    let (stem, suffix) = path.rsplit_once('.')?;
    let lowercase = stem.to_ascii_lowercase();
    let mark = [" - copy", " copy", " ("].iter().find_map(|mark| lowercase.rfind(mark))?;
    let stem = Some(&stem[..mark]).filter(|_| !stem[mark..].contains('/'))?;
    Some(format!("{stem}.{suffix}"))
}

/// Makes a publication replace all items by those of a folder.
pub fn add_to(publish: Publish, items: BTreeMap<String, String>) -> Publish {
    items.into_iter().fold(publish.replace(), |publish, (path, text)| publish.set(path, text))
}

/// Returns the text of each item below `dir`, by its relative path.
pub fn read(dir: &Path) -> Result<BTreeMap<String, String>> {
    let mut items = BTreeMap::new();
    let mut pending = vec![PathBuf::new()];
    let mut entries = 0;
    let mut bytes = 0;
    while let Some(path) = pending.pop() {
        let file = dir.join(&path);
        let failed = |error| unreadable(&file, error);

        let metadata = fs::metadata(&file).map_err(failed)?;
        entries += 1;
        bytes += metadata.len();
        if entries > ENTRIES_MAX || bytes > BYTES_MAX {
            let limit = format!("{ENTRIES_MAX} files and {} MiB", BYTES_MAX >> 20);
            return Err(unreadable(
                &file,
                format!("folder is too large for a configuration, the limit is {limit}"),
            ));
        }

        if metadata.is_file() {
            let item = path.to_str().ok_or_else(|| unreadable(&file, "name is not UTF-8"))?;
            items.insert(item.to_owned(), content(&file)?);
            continue;
        }

        for entry in fs::read_dir(&file).map_err(failed)? {
            let name = entry.map_err(failed)?.file_name();
            match reason_to_skip(&name.to_string_lossy()) {
                Some(reason) => note(&format!("skipped {reason}; file={:?}", file.join(name))),
                None => pending.push(path.join(name)),
            }
        }
    }

    if let Some((copy, original)) = find_copy(&items) {
        let why =
            format!("file looks like a copy of {original:?}, and may hold its secrets; delete or rename it");
        return Err(unreadable(&dir.join(copy), why));
    }
    Ok(items)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_with_a_tail_is_a_copy_only_beside_its_document() {
        let is_copy = |names: [&str; 2]| {
            find_copy(&names.map(|name| (name.to_owned(), String::new())).into()).is_some()
        };
        for tail in [".1", ".save.1", ".20270105", ".bak2", "-old", ".txt", " (2)"] {
            assert!(is_copy(["a/db.yaml", &format!("a/db.yaml{tail}")]), "{tail}");
            assert!(!is_copy(["db.yaml", &format!("a/db.yaml{tail}")]), "{tail}");
        }
        for copy in ["db copy.yaml", "db copy 2.yaml", "db - Copy.yaml", "db (1).yaml", "db (copy).yaml"] {
            assert!(is_copy(["db.yaml", copy]) && !is_copy(["other.yaml", copy]), "{copy}");
        }
        for names in [["app.env", "app.env.yaml"], ["a.json", "a.jsonc"], ["db", "db.host"]] {
            assert!(!is_copy(names), "{names:?}");
        }
    }

    #[test]
    fn leftovers_are_skipped_and_items_with_similar_names_are_not() {
        for name in
            ["db.yaml~", "#db.yaml#", "DB.BAK", "db.yaml.old", "Thumbs.db", "db.env:Zone.Identifier", ".git"]
        {
            assert!(reason_to_skip(name).is_some(), "{name}");
        }
        for name in ["db.yaml", "cache.tmp", "backup", "#channel", "old.json", "~user"] {
            assert_eq!(reason_to_skip(name), None, "{name}");
        }
    }
}
