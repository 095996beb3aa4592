//! Reads `--services-dir`. Each file and setting is used, refused or reported.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self};
use std::io::{self};
use std::path::{Path, PathBuf};

use parking_lot::Mutex;

use crate::definition::node::NODE_FROM_FILES;
use crate::definition::{Definition, Origin, ServiceFile, Syntax};
use crate::error::{Error, Result};

const FILE_BYTES_MAX: usize = 2 << 20;

/// A directory in the format of Consul's `-config-dir`.
pub struct ServiceDirectory {
    path: PathBuf,
    /// The warnings of the last read, which a reload does not repeat.
    warnings: Mutex<BTreeSet<String>>,
}

impl ServiceDirectory {
    pub fn new(path: PathBuf) -> Self {
        Self { path, warnings: Mutex::default() }
    }

    /// Returns the services and the part of the node by id, and logs new warnings. Fails if any file is invalid.
    pub fn read(&self) -> Result<BTreeMap<String, Definition>> {
        let paths = self
            .list()
            .map_err(|error| Error::internal(format!("cannot list files: {error}; path={:?}", self.path)))?;
        let mut services = BTreeMap::new();
        let mut checks = Vec::new();
        let mut node = Definition::of_node(Origin::File);
        let mut warnings = BTreeSet::new();

        for path in &paths {
            let Some(syntax) = syntax_of(path) else {
                warnings.insert(format!(
                    "skipped, only visible files named *.json or *.hcl are read path={path:?}"
                ));
                continue;
            };
            let text =
                folkmoot_text::read_file(path, FILE_BYTES_MAX).map_err(|error| invalid(path, error))?;
            let file = ServiceFile::parse(&text, syntax).map_err(|error| invalid(path, error))?;

            if !file.ignored.is_empty() {
                let settings = Vec::from_iter(file.ignored).join(",");
                warnings.insert(format!(
                    "settings have no effect here, see docs/reference/agent.md settings={settings:?} path={path:?}"
                ));
            }

            node.instance.attrs.extend(file.node_meta);
            checks.extend(file.checks.into_iter().map(|(id, check)| (path, id, check)));
            for service in file.services {
                if let Some(other) = services.insert(service.instance.id.clone(), service) {
                    let text = format!(
                        "this or an earlier file already has a service with this id={:?}",
                        other.instance.id
                    );
                    return Err(invalid(path, text));
                }
            }
        }

        for (path, id, check) in checks {
            let holder = if id == NODE_FROM_FILES { Some(&mut node) } else { services.get_mut(&id) };
            let Some(service) = holder else {
                return Err(invalid(
                    path,
                    format!("no file defines the service of a check service_id={id:?}"),
                ));
            };
            service.add(check).map_err(|error| invalid(path, error))?;
        }

        if node != Definition::of_node(Origin::File) {
            services.insert(NODE_FROM_FILES.into(), node);
        }

        self.log_new(warnings);
        Ok(services)
    }

    /// Logs the warnings that the previous read did not have.
    fn log_new(&self, warnings: BTreeSet<String>) {
        let mut logged = self.warnings.lock();
        for warning in warnings.difference(&logged) {
            tracing::warn!("{warning}");
        }
        *logged = warnings;
    }

    /// Returns all entries but those with which Kubernetes updates a mounted volume.
    fn list(&self) -> io::Result<BTreeSet<PathBuf>> {
        let mut paths = BTreeSet::new();
        for entry in fs::read_dir(&self.path)? {
            let entry = entry?;
            if !entry.file_name().as_encoded_bytes().starts_with(b"..") {
                paths.insert(entry.path());
            }
        }
        Ok(paths)
    }
}

/// Returns the syntax of a service file; `None` for any other entry.
fn syntax_of(path: &Path) -> Option<Syntax> {
    // Editors keep drafts and locks in hidden files.
    let is_hidden = path.file_name()?.as_encoded_bytes().starts_with(b".");
    // Opening a pipe would block. A broken link counts as a file, so that it is refused.
    let is_file = path.is_file() || !path.exists();
    if is_file && !is_hidden { Syntax::of(path) } else { None }
}

fn invalid(path: &Path, error: impl std::fmt::Display) -> Error {
    Error::invalid(format!("invalid service file: {error}; path={path:?}"))
}
