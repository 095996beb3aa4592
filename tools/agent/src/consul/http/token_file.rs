//! `--http-token-file`: the tokens of the HTTP API, which follow the file while the agent runs.
//!
//! The agent compares contents, and opens the path anew each time. So it needs no events or timestamps, and also notices
//! a changed link, with which Kubernetes replaces a secret.

use std::collections::{HashMap, HashSet};
use std::fs::File;
use std::io::{self};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use parking_lot::{Mutex, RwLock};
use rustix::fs::{Mode, OFlags};
use sha2::{Digest as _, Sha256};

use super::scopes::Scopes;
use crate::error::{Error, Result};
use crate::limits::Tenant;
use crate::metrics::TOKEN_FILE_FAILING_SINCE;

const TOKEN_BYTES_MIN: usize = 16;
const FILE_BYTES_MAX: usize = 4 << 20;
const POLL_INTERVAL: Duration = Duration::from_secs(1);

type Hash = [u8; 32];
/// The text of the file, or the reason why it cannot be read.
type Content = std::result::Result<String, String>;

pub struct TokenFile {
    path: PathBuf,
    /// Whether the path was a regular file at the start, and not a pipe. It must then remain one.
    is_regular: bool,
    /// By the hash of the token, so that the time of a lookup reveals nothing.
    tokens: RwLock<HashMap<Hash, Arc<Scopes>>>,
    /// Locked during a read, so that an older content never replaces a newer one.
    progress: Mutex<Progress>,
}

#[derive(Default)]
struct Progress {
    /// The content at the latest read.
    content: Option<Content>,
    is_applied: bool,
    /// In seconds since 1970.
    failing_since: Option<u64>,
}

impl TokenFile {
    /// Reads the file, and fails unless it is valid.
    pub fn open(path: &Path) -> Result<Arc<Self>> {
        let file = Self {
            path: path.into(),
            is_regular: path.is_file(),
            tokens: RwLock::default(),
            progress: Mutex::default(),
        };
        file.reload()?;
        Ok(Arc::new(file))
    }

    /// Returns the scopes of a token, if the file lists it.
    pub fn scopes(&self, token: &str) -> Option<Arc<Scopes>> {
        let hash: Hash = Sha256::digest(token).into();
        self.tokens.read().get(&hash).cloned()
    }

    /// Returns whether any token [reserves](Scopes::reserves) this id.
    pub fn is_reserved(&self, id: &str) -> bool {
        self.tokens.read().values().any(|scopes| scopes.reserves(id))
    }

    /// Reads the file, and applies it at once.
    pub fn reload(&self) -> Result<()> {
        let mut progress = self.progress.lock();
        self.apply(self.read(), &mut progress)
    }

    /// Applies each change of the file. Ends only after a panic.
    pub async fn follow(self: Arc<Self>) {
        // A second read of a pipe would block, or find no tokens.
        if !self.is_regular {
            tracing::info!("--http-token-file is no regular file, so the agent does not follow its changes");
            return std::future::pending().await;
        }

        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let file = self.clone();
            match tokio::task::spawn_blocking(move || file.poll()).await {
                Ok(None) => {}
                Ok(Some(Ok(()))) => {
                    tracing::info!(tokens = self.tokens.read().len(), "reloaded the token file")
                }
                Ok(Some(Err(error))) => tracing::error!(
                    %error,
                    "token file is unusable, earlier tokens can stay valid until you correct it"
                ),
                Err(_) => return,
            }
        }
    }

    /// Applies a new content when it is read for the second time in a row, and returns the result.
    ///
    /// A half-written file can be valid. It would lack tokens, and a prefix that is cut short covers more services.
    fn poll(&self) -> Option<Result<()>> {
        let mut progress = self.progress.lock();
        let content = self.read();
        if progress.content.as_ref() != Some(&content) {
            progress.content = Some(content);
            progress.is_applied = false;
            return None;
        }
        (!progress.is_applied).then(|| self.apply(content, &mut progress))
    }

    /// Updates the tokens, and records the outcome.
    fn apply(&self, content: Content, progress: &mut Progress) -> Result<()> {
        let result = match &content {
            Ok(text) => self.update_tokens(text),
            Err(reason) => {
                Err(Error::invalid(format!("cannot read --http-token-file: {reason}; path={:?}", self.path)))
            }
        };
        progress.content = Some(content);
        progress.is_applied = true;

        let now = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
        progress.failing_since = result.is_err().then_some(progress.failing_since.unwrap_or(now));
        TOKEN_FILE_FAILING_SINCE.set(progress.failing_since.unwrap_or(0));
        result
    }

    /// Replaces the tokens. A text with an invalid line grants nothing, and only revokes the tokens that it lacks.
    fn update_tokens(&self, text: &str) -> Result<()> {
        let Listing { valid, named, first_error } = Listing::parse(text);
        let Some(error) = first_error else {
            *self.tokens.write() = valid;
            return Ok(());
        };

        // A typo in one line must not delay the revocation of another token. A text without any valid line is probably
        // the wrong file, and must not lock all clients out.
        if !valid.is_empty() {
            self.tokens.write().retain(|hash, _| named.contains(hash));
        }
        Err(error)
    }

    fn read(&self) -> Content {
        let file = if self.is_regular { open_regular(&self.path) } else { File::open(&self.path) };
        let bytes = file.and_then(|file| folkmoot_text::read_bytes(file, FILE_BYTES_MAX));

        // An invalid byte affects only its own line.
        Ok(folkmoot_text::decode_lossy(&bytes.map_err(|error| error.to_string())?).into_owned())
    }
}

/// Opens a regular file. Fails for a pipe, for which a plain `open` would wait until it has a writer.
fn open_regular(path: &Path) -> io::Result<File> {
    let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let file = File::from(rustix::fs::open(path, flags, Mode::empty())?);
    if !file.metadata()?.is_file() {
        return Err(io::Error::other("no longer a regular file"));
    }
    Ok(file)
}

/// The parsed lines of a file.
#[derive(Default)]
struct Listing {
    valid: HashMap<Hash, Arc<Scopes>>,
    /// The tokens of all lines, including the invalid ones.
    named: HashSet<Hash>,
    first_error: Option<Error>,
}

impl Listing {
    fn parse(text: &str) -> Self {
        let mut listing = Self::default();
        for (line, number) in text.lines().zip(1..) {
            if let Err(reason) = listing.add(line) {
                let invalid =
                    || Error::invalid(format!("invalid --http-token-file: {reason}; line={number}"));
                listing.first_error.get_or_insert_with(invalid);
            }
        }
        listing
    }

    /// Adds a line. The error repeats no part of it.
    fn add(&mut self, line: &str) -> std::result::Result<(), &'static str> {
        let mut words = line.split_whitespace().take_while(|word| !word.starts_with('#'));
        let is_utf8 = words.clone().all(|word| !word.contains(char::REPLACEMENT_CHARACTER));
        let Some(token) = words.next() else { return Ok(()) };

        // A line whose token was an unset variable begins with a scope.
        let is_scope = ["read:", "register:", "write:", "node:"].iter().any(|scope| token.starts_with(scope));
        let is_weak = token.len() < TOKEN_BYTES_MIN || is_scope;
        let hash: Hash = Sha256::digest(token).into();
        if is_weak || !self.named.insert(hash) {
            return Err("a token must be unique and have at least 16 characters");
        }
        if !is_utf8 {
            return Err("a token and its scopes must be UTF-8");
        }

        let tenant = hash.first_chunk().map(|start| Tenant::Token(u32::from_be_bytes(*start)));
        let scopes = Scopes::parse(tenant, words)
            .ok_or("expected the scopes read, session, leave, read:PREFIX, register:PREFIX, write:PREFIX or node:PREFIX, where * is any prefix")?;
        self.valid.insert(hash, Arc::new(scopes));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use tempfile::NamedTempFile;

    use super::*;

    const KEPT: &str = "kept-0123456789abcdef";
    const OLD: &str = "old-0123456789abcdef";
    const NEW: &str = "new-0123456789abcdef";

    fn opened() -> (NamedTempFile, Arc<TokenFile>) {
        let disk = NamedTempFile::new().unwrap();
        std::fs::write(&disk, format!("{KEPT} read\n{OLD} read\n")).unwrap();
        let file = TokenFile::open(disk.path()).unwrap();
        (disk, file)
    }

    fn accepted(file: &TokenFile) -> Vec<&'static str> {
        [KEPT, OLD, NEW].into_iter().filter(|token| file.scopes(token).is_some()).collect()
    }

    #[test]
    fn no_part_of_a_file_applies_while_it_grows() {
        let (disk, file) = opened();
        let text = format!("{NEW} register:shop-\n{KEPT} read");
        for length in 0..=text.len() {
            std::fs::write(&disk, &text[..length]).unwrap();
            assert!(file.poll().is_none());
            assert_eq!(accepted(&file), [KEPT, OLD]);
        }

        file.poll().unwrap().unwrap();
        assert_eq!(accepted(&file), [KEPT, NEW]);
    }

    #[test]
    fn no_invalid_byte_in_another_line_delays_a_revocation() {
        let line = format!("{NEW} register:shop # comment");
        for position in 0..=line.len() {
            let (disk, file) = opened();
            let mut bytes = format!("{line}\n{KEPT} read").into_bytes();
            bytes.insert(position, 0xff);
            std::fs::write(&disk, bytes).unwrap();

            let is_in_comment = line[..position].contains('#');
            assert_eq!(file.reload().is_ok(), is_in_comment);
            assert_eq!(accepted(&file), if is_in_comment { vec![KEPT, NEW] } else { vec![KEPT] });
        }
    }

    #[test]
    fn a_pipe_in_place_of_the_file_is_reported() {
        let (disk, file) = opened();
        std::fs::remove_file(&disk).unwrap();
        assert!(std::process::Command::new("mkfifo").arg(disk.path()).status().unwrap().success());

        assert!(file.poll().is_none());
        assert!(file.poll().unwrap().unwrap_err().to_string().contains("regular file"));
        assert_eq!(accepted(&file), [KEPT, OLD]);
    }

    #[test]
    fn an_unusable_file_grants_nothing_and_is_reported_once() {
        let padding = " ".repeat(FILE_BYTES_MAX);
        let cases = [
            (format!("{KEPT} raed\n{NEW} read"), "line=1", vec![KEPT]),
            (format!("{KEPT} read\n{NEW} read\n{NEW} read"), "line=3", vec![KEPT]),
            (format!("{KEPT} read\n# {OLD} read\nshort read"), "line=3", vec![KEPT]),
            ("another file".to_owned(), "line=1", vec![KEPT, OLD]),
            (format!("{NEW} read{padding}"), "exceeds", vec![KEPT, OLD]),
        ];
        for (text, reason, remaining) in cases {
            let (disk, file) = opened();
            std::fs::write(&disk, text).unwrap();
            assert!(file.poll().is_none());

            let error = file.poll().unwrap().unwrap_err().to_string();
            assert!(error.contains(reason) && !error.contains("0123456789"), "{error}");
            assert_eq!(accepted(&file), remaining);
            assert!(file.poll().is_none());
        }
    }
}
