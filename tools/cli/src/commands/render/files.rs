//! Writes a file by a rename, which is atomic, or in place if a rename would fail or change more than the content.

use std::fs::{self, File, Metadata, Permissions};
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::{FileExt as _, MetadataExt as _, PermissionsExt as _, fchown};
use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use clap::Args;
use rustix::fs::{XattrFlags, fsetxattr, getxattr, listxattr};
use sha2::{Digest as _, Sha256};
use tempfile::NamedTempFile;

use super::owner::Owner;
use crate::failure::{Failure, Result};
use crate::output::note;

/// A file may contain secrets.
const MODE_DEFAULT: u32 = 0o600;
const MODE_BITS: u32 = 0o7777;
const READABLE_BY_OTHERS: u32 = 0o004;
/// As in Linux.
const LINKS_MAX: usize = 40;
/// Linux's limit for the value of an extended attribute, and for the list of their names.
const ATTRIBUTE_BYTES_MAX: usize = 64 << 10;
/// Such a name matches no pattern like `*.conf`, so no application includes the file before its check.
const TEMPORARY_PREFIX: &str = ".folkmoot-";
/// These paths can lead to a regular file, such as a log, which the user does not mean to replace.
const STREAMS: [&str; 4] = ["/dev/stdout", "/dev/stderr", "/dev/fd", "/proc/self/fd"];

/// Selects how files are written.
#[derive(Args, Clone, Copy, Default)]
pub struct FileArgs {
    /// Permissions of the files, in octal [default: those of the old file, or else 600]
    #[arg(long, value_parser = mode)]
    mode: Option<u32>,
    /// Owner of the files, by name or number [default: that of the old file]
    #[arg(long, value_name = "[USER][:GROUP]")]
    owner: Option<Owner>,
    /// Overwrite files instead of replacing them, so that a container that mounts one sees its changes
    #[arg(long)]
    in_place: bool,
}

fn mode(text: &str) -> std::result::Result<u32, &'static str> {
    match u32::from_str_radix(text, 8) {
        Ok(mode) if mode <= MODE_BITS => Ok(mode),
        _ => Err("expected an octal mode, such as 640"),
    }
}

/// Returns the failure for a file that cannot be written.
pub fn unwritable(file: &Path, error: io::Error) -> Failure {
    Failure::new(format!("cannot write: {error}; file={}", file.display()))
}

/// Returns the absolute path of a file without symbolic links. The file need not exist.
pub fn target_of(file: &Path) -> io::Result<PathBuf> {
    let mut path = std::path::absolute(file)?;
    for _ in 0..LINKS_MAX {
        let (Some(folder), Some(name)) = (path.parent(), path.file_name()) else {
            return Err(ErrorKind::IsADirectory.into());
        };
        let folder = folder.canonicalize().unwrap_or_else(|_| folder.to_owned());
        match path.read_link() {
            Ok(next) => path = folder.join(next),
            // The path is no link, or does not exist.
            Err(_) => return Ok(folder.join(name)),
        }
    }
    Err(rustix::io::Errno::LOOP.into())
}

/// The owner and the mode that a file must have.
#[derive(Clone, Copy)]
struct Access {
    user: Option<u32>,
    group: Option<u32>,
    mode: u32,
}

impl Access {
    /// Returns whether `file` has the required user and group. `None` accepts any.
    fn has_owner_of(self, file: &Metadata) -> bool {
        self.user.is_none_or(|user| user == file.uid()) && self.group.is_none_or(|group| group == file.gid())
    }

    fn has_mode_of(self, file: &Metadata) -> bool {
        self.mode == file.mode() & MODE_BITS
    }

    /// Sets the owner and the mode of `file`. Changes only what differs, because a user may write a file without owning
    /// it.
    fn apply(self, file: &File) -> io::Result<()> {
        let refused = |what, error| io::Error::other(format!("cannot set the {what}: {error}"));
        if !self.has_owner_of(&file.metadata()?) {
            fchown(file, self.user, self.group).map_err(|error| refused("owner", error))?;
        }
        if !self.has_mode_of(&file.metadata()?) {
            file.set_permissions(Permissions::from_mode(self.mode))
                .map_err(|error| refused("mode", error))?;
        }
        Ok(())
    }
}

/// The new content of a file, which is not written yet.
pub struct Staged<'a> {
    target: PathBuf,
    content: &'a [u8],
    /// `None` if the file is missing or unreadable.
    previous: Option<Vec<u8>>,
    access: Access,
    /// A temporary file with the new content.
    copy: Option<NamedTempFile>,
    can_rename: bool,
}

impl FileArgs {
    /// Returns the access that the options set, and otherwise that of the `old` file.
    fn access(self, old: Option<&Metadata>) -> Access {
        let owner = self.owner.unwrap_or_default();
        let mode = self.mode.or(old.map(Metadata::mode)).unwrap_or(MODE_DEFAULT);
        Access {
            user: owner.user.or(old.map(Metadata::uid)),
            group: owner.group.or(old.map(Metadata::gid)),
            mode: mode & MODE_BITS,
        }
    }

    /// Returns whether `content` would replace that of a file that everyone can read, without `--mode` asking for that.
    pub fn would_expose(self, file: &Path, content: &[u8]) -> bool {
        let is_public =
            fs::metadata(file).is_ok_and(|old| old.is_file() && old.mode() & READABLE_BY_OTHERS != 0);
        self.mode.is_none() && is_public && fs::read(file).ok().as_deref() != Some(content)
    }

    /// Prepares to write a file. Returns `None` if it already has the content, the owner and the mode.
    pub fn stage<'a>(self, file: &Path, content: &'a [u8]) -> io::Result<Option<Staged<'a>>> {
        let is_stream = STREAMS.iter().any(|stream| file.starts_with(stream));
        // The kernel follows the links first, because it refuses those of other users in folders such as /tmp.
        let old = match fs::metadata(file) {
            Ok(old) if old.is_file() && !is_stream => Some(old),
            Ok(_) => return Err(io::Error::other("not a regular file, print the text with --dry-run")),
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            Err(error) => return Err(error),
        };
        let old = old.as_ref();
        let access = self.access(old);

        let target = target_of(file)?;
        let previous = fs::read(&target).ok();
        let has_access = old.is_some_and(|old| access.has_owner_of(old) && access.has_mode_of(old));
        if has_access && previous.as_deref() == Some(content) {
            return Ok(None);
        }

        // The content goes into a copy beside the target, which `commit` renames. Only an existing file can do without
        // the copy, because it can be written in place.
        let copy = temporary(&target.with_file_name(""), content);
        let Some(old) = old else {
            let copy = copy?;
            access.apply(copy.as_file())?;
            return Ok(Some(Staged {
                target,
                content,
                previous,
                access,
                copy: Some(copy),
                can_rename: true,
            }));
        };

        let copy = match copy {
            // On a full disk, a write in place could fail halfway.
            Err(error) if matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded) => {
                return Err(error);
            }
            // After other errors, such as an unwritable folder, the file is written in place.
            copy => copy.ok(),
        };

        // A rename must keep the attributes and the access of the old file, and would detach its other hard links.
        let imitate = |copy: &File| copy_attributes(&target, copy).and_then(|()| access.apply(copy));
        let is_alike = copy.as_ref().is_some_and(|copy| imitate(copy.as_file()).is_ok());
        let can_rename = is_alike && old.nlink() == 1 && !self.in_place;
        if !can_rename {
            // Tests that the write in place is permitted, to fail before any file has changed.
            File::options().write(true).open(&target)?;
        }
        Ok(Some(Staged { target, content, previous, access, copy, can_rename }))
    }

    /// Gives a file its previous content again. A failure is printed, because the caller is handling another one.
    pub fn restore(self, Previous { target, content }: &Previous) {
        let restored = match self.stage(target, content) {
            Ok(Some(staged)) => staged.commit(),
            Ok(None) => Ok(()),
            Err(error) => Err(error),
        };
        match restored {
            Ok(()) => note(&format!("restored {}", target.display())),
            Err(error) => note(&format!("cannot restore: {error}; file={}", target.display())),
        }
    }
}

/// The content of a file before an update.
pub struct Previous {
    target: PathBuf,
    content: Vec<u8>,
}

impl Staged<'_> {
    /// Returns the path of a file with the new content, for a check.
    pub fn copy_path(&mut self) -> io::Result<&Path> {
        let copy = match self.copy.take() {
            Some(copy) => copy,
            None => temporary(&std::env::temp_dir(), self.content).map_err(|error| {
                io::Error::other(format!("--check needs a writable folder, set TMPDIR: {error}"))
            })?,
        };
        Ok(self.copy.insert(copy).path())
    }

    /// Takes the content that [`Self::commit`] replaces; `None` if the file is missing or unreadable.
    pub fn take_previous(&mut self) -> Option<Previous> {
        Some(Previous { target: self.target.clone(), content: self.previous.take()? })
    }

    /// Writes the file. After an error, it may have a part of the new content.
    pub fn commit(self) -> io::Result<()> {
        if let Some(copy) = self.copy.filter(|_| self.can_rename) {
            sync(copy.as_file())?;
            match copy.persist(&self.target).map_err(io::Error::from) {
                Ok(_) => return sync_folder_of(&self.target),
                // The file is a mount point, or its folder forbids a replacement: write it in place below.
                Err(error)
                    if matches!(error.kind(), ErrorKind::ResourceBusy | ErrorKind::PermissionDenied) => {}
                Err(error) => return Err(error),
            }
        }

        let file = File::options().write(true).open(&self.target)?;
        self.access.apply(&file)?;
        // Truncate last: many applications accept an empty file, and the old content may need its blocks again.
        file.write_all_at(self.content, 0)?;
        file.set_len(self.content.len() as u64)?;
        sync(&file)
    }
}

/// Flushes a file, unless its file system has no such operation.
fn sync(file: &File) -> io::Result<()> {
    match file.sync_all() {
        Err(error) if matches!(error.kind(), ErrorKind::InvalidInput | ErrorKind::Unsupported) => Ok(()),
        result => result,
    }
}

fn sync_folder_of(file: &Path) -> io::Result<()> {
    match File::open(file.with_file_name("")) {
        Ok(folder) => sync(&folder),
        // A folder may be writable without being readable.
        Err(_) => Ok(()),
    }
}

fn temporary(folder: &Path, content: &[u8]) -> io::Result<NamedTempFile> {
    let mut file = tempfile::Builder::new().prefix(TEMPORARY_PREFIX).tempfile_in(folder)?;
    file.write_all(content)?;
    Ok(file)
}

/// Copies the extended attributes, which hold access control lists and SELinux labels.
fn copy_attributes(from: &Path, to: &File) -> io::Result<()> {
    let mut names = vec![0_u8; ATTRIBUTE_BYTES_MAX];
    let mut value = vec![0_u8; ATTRIBUTE_BYTES_MAX];
    let names_bytes = match listxattr(from, &mut names[..]) {
        Err(rustix::io::Errno::NOTSUP) => 0,
        bytes => bytes?,
    };

    for name in names[..names_bytes].split(|byte| *byte == 0).filter(|name| !name.is_empty()) {
        let value_bytes = getxattr(from, name, &mut value[..])?;
        fsetxattr(to, name, &value[..value_bytes], XattrFlags::empty())?;
    }
    Ok(())
}

/// Records that files have changed and a reload is due. The next process would find no other reason for one.
pub struct ReloadMark {
    /// A path beside the first file, and one for the case that its folder is unwritable.
    paths: [PathBuf; 2],
    is_set: bool,
}

impl ReloadMark {
    /// Finds the mark that an earlier process has left for this file.
    pub fn open(file: &Path) -> Result<Self> {
        let target = target_of(file).map_err(|error| unwritable(file, error))?;
        let hash = URL_SAFE_NO_PAD.encode(Sha256::digest(target.as_os_str().as_encoded_bytes()));
        let name = format!("{TEMPORARY_PREFIX}{hash}.reload");
        let paths = [target.with_file_name(&name), std::env::temp_dir().join(&name)];
        Ok(Self { is_set: paths.iter().any(|path| path.exists()), paths })
    }

    pub fn is_set(&self) -> bool {
        self.is_set
    }

    /// Sets the mark, and records it at the first of its paths that can be created.
    pub fn set(&mut self) {
        if self.is_set {
            return;
        }
        self.is_set = true;

        // `create_new` follows no link that another user has placed.
        let is_recorded = self.paths.iter().any(|path| File::create_new(path).is_ok());
        if !is_recorded {
            note(
                "cannot record that a reload is due, so a crash would skip it; set TMPDIR to a writable folder",
            );
        }
    }

    pub fn clear(&mut self) {
        self.is_set = false;
        for path in &self.paths {
            // A mark that stays costs one reload after the next start.
            let _ = fs::remove_file(path);
        }
    }
}
