//! The files that a template may include. The name of an include is untrusted, because it may be a value of the store.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use minijinja::Error;

use super::errors::refusal;
use crate::failure::{Failure, Result};

/// Size of a template, and of an include.
pub const TEMPLATE_BYTES_MAX: usize = 4 << 20;

/// The folders of `--include-dir`, without symbolic links.
pub struct Includes(Vec<PathBuf>);

impl Includes {
    /// Fails if one of the folders does not exist.
    pub fn open(folders: &[PathBuf]) -> Result<Self> {
        let open = |folder: &PathBuf| {
            let found = folder.canonicalize().ok().filter(|found| found.is_dir());
            found.ok_or_else(|| Failure::usage(format!("no such folder; include_dir={}", folder.display())))
        };
        folders.iter().map(open).collect::<Result<_>>().map(Self)
    }

    /// Returns whether a template could include the file at this path, which has no symbolic links.
    pub fn contains(&self, path: &Path) -> bool {
        self.0.iter().any(|folder| path.starts_with(folder))
    }

    /// Returns the text of an include from the first folder that has it. No error repeats the name.
    pub fn read(&self, name: &str) -> std::result::Result<Option<String>, Error> {
        if self.0.is_empty() {
            return Err(refusal("an include needs --include-dir"));
        }
        if name.split('/').any(|part| part.is_empty() || part.starts_with('.')) {
            return Err(refusal("name of an include must be relative, and no part may begin with a dot"));
        }

        let unreadable = |error: io::Error| refusal(format!("cannot read the include: {error}"));
        for folder in &self.0 {
            let path = match folder.join(name).canonicalize() {
                Err(error) if error.kind() == ErrorKind::NotFound => continue,
                path => path.map_err(unreadable)?,
            };
            if !self.contains(&path) || !path.is_file() {
                return Err(refusal("include is not a regular file within --include-dir"));
            }
            return folkmoot_text::read_file(path, TEMPLATE_BYTES_MAX).map(Some).map_err(unreadable);
        }
        Ok(None)
    }
}
