//! The file of named contexts: the endpoints and the credentials of each cluster that a person works with.
//!
//! A token goes only to the endpoints of its context, and is renewed under that context's lock.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::fs::{self, DirBuilder, File, TryLockError};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use std::{env, thread};

use serde::{Deserialize, Serialize};

pub use self::login::{IssuerLogin, LoginHandle};
use crate::conventions::conventions;
use crate::failure::{Failure, Result};

mod login;

/// Selects a context. Unlike the other variables, it has no form for etcdctl.
pub const NAME_VARIABLE: &str = "FOLKMOOT_CONTEXT";
/// Selects another file.
pub const PATH_VARIABLE: &str = "FOLKMOOT_CONTEXTS_FILE";
const FILE_BYTES_MAX: usize = 16 << 20;
const FILE_MODE: u32 = 0o600;
/// The read and write permissions of the group and of other accounts.
const SHARED_MODE_BITS: u32 = 0o066;
const SHARED_WRITE_BITS: u32 = 0o022;
const ROOT_UID: u32 = 0;
const FOLDER_MODE: u32 = 0o700;
/// Longer than the two requests of a renewal can take.
const LOCK_TIMEOUT: Duration = Duration::from_secs(30);
const LOCK_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The content of the file. Unknown fields are refused, because the next write would drop them.
#[derive(Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct NamedContexts {
    pub current: Option<String>,
    pub contexts: BTreeMap<String, NamedContext>,
}

/// One cluster. All paths are absolute.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct NamedContext {
    pub endpoints: Vec<String>,
    /// Omitted when unset, so that releases without environments can still read the file.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub environment: Option<String>,
    pub requires_tls: bool,
    pub skips_tls_verify: bool,
    pub cacert: Option<String>,
    pub cert: Option<String>,
    pub key: Option<String>,
    pub user: Option<String>,
    pub password_file: Option<String>,
    pub password_command: Option<String>,
    pub login: Option<IssuerLogin>,
}

impl NamedContexts {
    pub fn get(&self, name: &str) -> Result<&NamedContext> {
        self.contexts.get(name).ok_or_else(|| {
            let known = Vec::from_iter(self.contexts.keys());
            Failure::new(format!(
                "no such context, add it with `folkmoot context set`; name={name:?} known={known:?}"
            ))
        })
    }
}

impl NamedContext {
    /// Returns whether all these endpoints may receive the credentials of this context.
    pub fn covers(&self, endpoints: &[String]) -> bool {
        endpoints.iter().all(|endpoint| self.endpoints.contains(endpoint))
    }
}

/// The place of the file.
#[derive(Clone, Serialize, Deserialize)]
pub struct ContextsFile(PathBuf);

impl ContextsFile {
    /// Returns the place that the environment selects. Fails without a home, and under the names of etcd's tools.
    pub fn locate() -> Result<Self> {
        if !conventions().has_named_contexts {
            return Err(Failure::usage("etcd's tools have no contexts, run this command as folkmoot"));
        }

        let variable = |name| env::var_os(name).filter(|path| !path.is_empty()).map(PathBuf::from);
        let folder = variable("XDG_CONFIG_HOME").or_else(|| Some(variable("HOME")?.join(".config")));
        let Some(path) = variable(PATH_VARIABLE).or_else(|| Some(folder?.join("folkmoot/contexts.json")))
        else {
            return Err(Failure::new(format!("contexts need a file, set HOME or {PATH_VARIABLE}")));
        };
        // A write replaces the target of a symbolic link, and not the link.
        Ok(Self(fs::canonicalize(&path).or_else(|_| std::path::absolute(&path))?))
    }

    /// Returns the contexts. A reader needs no lock, because a write replaces the whole file.
    pub fn read(&self) -> Result<NamedContexts> {
        // This includes a home that the user may not enter, as is common for services.
        if !self.0.exists() {
            return Ok(NamedContexts::default());
        }

        let json =
            folkmoot_text::read_file(&self.0, FILE_BYTES_MAX).map_err(|error| self.failure("read", error))?;
        // `/dev/null` turns contexts off. An empty file is damaged, because no command writes one.
        if json.is_empty() && !self.0.is_file() {
            return Ok(NamedContexts::default());
        }
        // The parser's text may quote a token.
        let saved: NamedContexts = serde_json::from_str(&json).map_err(|error| {
            self.failure("read", format!("line {} is invalid, correct it or delete the file", error.line()))
        })?;

        let has_command = saved.contexts.values().any(|context| context.password_command.is_some());
        if has_command && !self.is_protected() {
            let reason = "another account could change a password command, own the file and `chmod 600` it";
            return Err(self.failure("use", reason));
        }
        Ok(saved)
    }

    /// Returns whether only this account and root can write the file.
    fn is_protected(&self) -> bool {
        let owners = [rustix::process::geteuid().as_raw(), ROOT_UID];
        self.0
            .metadata()
            .is_ok_and(|file| owners.contains(&file.uid()) && file.mode() & SHARED_WRITE_BITS == 0)
    }

    /// Returns a warning if other accounts can read the tokens, or change the endpoints.
    pub fn mode_warning(&self) -> Option<String> {
        let is_shared = self.0.metadata().ok()?.permissions().mode() & SHARED_MODE_BITS != 0;
        is_shared.then(|| {
            format!("other accounts have access to the contexts, run `chmod 600 {}`", self.0.display())
        })
    }

    /// Applies a change atomically, unless it fails. Concurrent commands take turns.
    pub fn update<T>(&self, change: impl FnOnce(&mut NamedContexts) -> Result<T>) -> Result<T> {
        let _lock = self.lock("write", LOCK_TIMEOUT)?.ok_or_else(|| self.busy())?;
        let mut contexts = self.read()?;
        let result = change(&mut contexts)?;
        self.write(&contexts).map_err(|error| self.failure("write", error))?;
        Ok(result)
    }

    fn write(&self, contexts: &NamedContexts) -> io::Result<()> {
        let json = serde_json::to_vec_pretty(contexts)?;
        if json.len() > FILE_BYTES_MAX {
            return Err(io::ErrorKind::FileTooLarge.into());
        }

        // The name is fixed, so that the tokens of an interrupted write do not outlast the next one.
        let path = self.sibling("new");
        let _ = fs::remove_file(&path);
        let name = path.file_name().unwrap_or_default();
        let draft = tempfile::Builder::new().prefix(name).rand_bytes(0).tempfile_in(self.folder())?;
        draft.as_file().write_all(&json)?;
        draft.as_file().sync_all()?;

        draft.persist(&self.0)?;
        File::open(self.folder())?.sync_all()
    }

    /// Takes the lock with this name until the result is dropped. Returns `None` if it does not become free in time.
    fn lock(&self, name: &str, timeout: Duration) -> Result<Option<File>> {
        if self.0.exists() && !self.0.is_file() {
            return Err(self.failure("write", "not a regular file"));
        }
        let failed = |error: io::Error| self.failure("lock", error);
        DirBuilder::new().recursive(true).mode(FOLDER_MODE).create(self.folder()).map_err(failed)?;
        let path = self.sibling(&format!("{name}.lock"));
        let file = File::options().append(true).create(true).mode(FILE_MODE).open(path).map_err(failed)?;

        let start = Instant::now();
        loop {
            match file.try_lock() {
                Ok(()) => return Ok(Some(file)),
                Err(TryLockError::WouldBlock) if start.elapsed() >= timeout => return Ok(None),
                Err(TryLockError::WouldBlock) => thread::sleep(LOCK_POLL_INTERVAL),
                Err(TryLockError::Error(error)) => return Err(failed(error)),
            }
        }
    }

    pub fn folder(&self) -> &Path {
        self.0.parent().unwrap_or(&self.0)
    }

    fn sibling(&self, extension: &str) -> PathBuf {
        let mut path = self.0.clone().into_os_string();
        path.push(format!(".{extension}"));
        path.into()
    }

    fn busy(&self) -> Failure {
        self.failure("lock", "another command holds the lock, resume or end it")
    }

    fn failure(&self, action: &str, reason: impl Display) -> Failure {
        Failure::new(format!("cannot {action} the contexts: {reason}; path={}", self.0.display()))
    }
}
