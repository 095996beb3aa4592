//! The administrator's context. Its CA and its password are in a folder beside the contexts, named by the cluster's id.

use std::fs::DirBuilder;
use std::io::{self, Write as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use super::ROOT;
use crate::commands::contexts::{check_name, note_overrides};
use crate::failure::{Failure, Result};
use crate::named_contexts::{ContextsFile, NamedContext};
use crate::settings::cluster_file::ClusterFile;

const CA: &str = "ca.pem";
const PASSWORD: &str = "password";
/// The checksum of the newest secrets that this workstation has seen.
const SECRETS: &str = "secrets";
const FOLDER_MODE: u32 = 0o700;
/// A context that has no given name is called after this many characters of the id.
const NAME_ID_CHARS: usize = 6;

fn folder(contexts: &ContextsFile, file: &ClusterFile) -> PathBuf {
    contexts.folder().join("clusters").join(&file.secrets.id)
}

fn is_of_cluster(context: &NamedContext, folder: &Path) -> bool {
    context.cacert.as_ref().is_some_and(|path| Path::new(path) == folder.join(CA))
}

/// Saves a context that logs in as root, makes it the current one, and returns its name. It replaces only a context
/// that this function has saved for the same cluster. Nothing is written unless `first` succeeds.
pub fn save(file: &ClusterFile, name: Option<String>, first: impl FnOnce() -> Result<()>) -> Result<String> {
    name.as_deref().map(check_name).transpose()?;
    let contexts = ContextsFile::locate()?;
    let folder = folder(&contexts, file);
    let text_of = |name: &str| {
        let path = folder.join(name).into_os_string().into_string();
        path.map_err(|path| Failure::usage(format!("a context stores only paths in UTF-8; path={path:?}")))
    };
    let mut context = NamedContext {
        endpoints: file.endpoints(),
        requires_tls: true,
        cacert: Some(text_of(CA)?),
        user: Some(ROOT.into()),
        password_file: Some(text_of(PASSWORD)?),
        ..NamedContext::default()
    };

    let name = contexts.update(|saved| {
        let is_own = |other: &NamedContext| other.password_file == context.password_file;
        let earlier = || saved.contexts.iter().find(|(_, other)| is_own(other)).map(|(name, _)| name.clone());
        let by_id = || format!("cluster-{}", String::from_iter(file.secrets.id.chars().take(NAME_ID_CHARS)));
        let name = name.or_else(earlier).unwrap_or_else(by_id);
        match saved.contexts.get(&name) {
            Some(other) if is_own(other) => context.environment = other.environment.clone(),
            Some(_) => {
                return Err(Failure::new(format!(
                    "the context exists, choose another name with --context; name={name}"
                )));
            }
            None => {}
        }

        first()?;
        write(&folder, CA, &file.secrets.ca.bundle())?;
        write(&folder, PASSWORD, &file.secrets.root_password)?;
        write(&folder, SECRETS, &file.secrets.checksum())?;
        saved.contexts.insert(name.clone(), context.clone());
        saved.current = Some(name.clone());
        Ok(name)
    })?;
    note_overrides(&name, &context);
    Ok(name)
}

/// Gives the contexts of this cluster its current members and CAs. A new password has no effect before a restart.
pub fn refresh(contexts: &ContextsFile, file: &ClusterFile) -> Result<()> {
    let folder = folder(contexts, file);
    if !folder.exists() {
        return Ok(());
    }

    contexts.update(|saved| {
        for context in saved.contexts.values_mut().filter(|context| is_of_cluster(context, &folder)) {
            context.endpoints = file.endpoints();
        }
        write(&folder, SECRETS, &file.secrets.checksum())?;
        write(&folder, CA, &file.secrets.ca.bundle())
    })
}

fn read(file: &ClusterFile, name: &str) -> Option<String> {
    std::fs::read_to_string(folder(&ContextsFile::locate().ok()?, file).join(name)).ok()
}

/// Returns the password with which the contexts of this cluster log in.
pub fn password(file: &ClusterFile) -> Option<String> {
    read(file, PASSWORD)
}

/// Fails if the contexts of this cluster were saved or refreshed with secrets that the file lacks.
pub fn check_follows(file: &ClusterFile) -> std::result::Result<(), &'static str> {
    read(file, SECRETS).map_or(Ok(()), |known| file.listing().check_follows(&known))
}

/// Replaces a file atomically. Only its owner can read it.
fn write(folder: &Path, name: &str, text: &str) -> Result<()> {
    let replace = || -> io::Result<()> {
        DirBuilder::new().recursive(true).mode(FOLDER_MODE).create(folder)?;
        let mut draft = tempfile::NamedTempFile::new_in(folder)?;
        draft.write_all(text.as_bytes())?;
        draft.as_file().sync_all()?;
        Ok(draft.persist(folder.join(name)).map(drop)?)
    };
    replace().map_err(|error| {
        Failure::new(format!(
            "cannot save the login: {error}; repair that, and run `folkmoot cluster login`; folder={}",
            folder.display()
        ))
    })
}
