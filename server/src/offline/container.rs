//! Takes a snapshot out of the containers around it.
//!
//! Each layer goes into a file without a name, so no path from a container reaches the file system. The free disk space
//! bounds its size, and unpacking ends after the first bytes if they are neither a snapshot nor a container.

use std::cell::Cell;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Seek, SeekFrom};
use std::path::Path;
use std::sync::Arc;

use flate2::bufread::{GzDecoder, ZlibDecoder};
use folkmoot_storage::StorageError;
use lzma_rust2::XzReader;
use ruzstd::decoding::errors::{FrameDecoderError, ReadFrameHeaderError};
use ruzstd::decoding::{BlockDecodingStrategy, FrameDecoder};

use super::content::{Container, Content, ENTRIES_MAX, HEAD_BYTES, Other};
use crate::limits::CopyWriter;

/// Most containers within each other. A file can contain itself.
const LAYERS_MAX: usize = 4;
/// Most bytes of a zip's directory, or of the headers of an entry in a tar. The libraries keep them in memory.
const INDEX_BYTES_MAX: u64 = 8 << 20;
/// Twice the dictionary of `xz -9`. The decoder of zstd has the same limit by default.
const XZ_MEMORY_KIB_MAX: u32 = 128 << 10;
/// Limits of the names of entries in a message.
const NAMES_MAX: usize = 5;
const NAME_BYTES_MAX: usize = 200;

/// Returns a file without a name on the disk of `near`, which need not exist. `/tmp` may be small, or in memory.
pub fn scratch_file(near: &Path) -> io::Result<File> {
    tempfile::tempfile_in(near.ancestors().find(|dir| dir.is_dir()).unwrap_or(Path::new(".")))
}

/// Returns the snapshot in a file or a pipe, and a warning for each container that has other files, too.
///
/// # Errors
/// There is no snapshot or more than one, a container is unreadable, or the disk of `scratch` is too small.
pub(super) fn unpack(mut file: File, scratch: &Path) -> Result<(File, Vec<String>), StorageError> {
    let unreadable = |error| explain(error, "file", scratch);
    let is_pipe = file.rewind().is_err();
    if is_pipe {
        file = spool_if_known(file, scratch).map_err(unreadable)?;
    }

    let mut warnings = Vec::new();
    for _ in 0..=LAYERS_MAX {
        let head = read_head(&mut file).map_err(unreadable)?;
        file.rewind().map_err(unreadable)?;
        file = match Content::of(&head) {
            Content::Snapshot => return Ok((file, warnings)),
            Content::Other(other) => return Err(other.into()),
            Content::Container(container) => {
                let subject = format!("{container:?} file").to_lowercase();
                let inner = unpack_layer(container, file, scratch, &mut warnings);
                inner.map_err(|error| explain(error, &subject, scratch))?
            }
        };
    }
    Err(StorageError::NoSnapshot(format!(
        "found more than {LAYERS_MAX} nested containers: unpack the outer ones"
    )))
}

/// Converts an error of unpacking `subject` to one with advice, which separates the faults of this machine from those
/// of the file. A [`StorageError`] inside already has its advice.
fn explain(error: io::Error, subject: &str, scratch: &Path) -> StorageError {
    let error = match error.downcast::<StorageError>() {
        Ok(explained) => return explained,
        Err(error) => error,
    };

    let dir = scratch.display();
    let text = if error.kind() == io::ErrorKind::StorageFull {
        format!("not enough disk space to unpack the {subject}: free some, or unpack it elsewhere; dir={dir}")
    } else if error.raw_os_error().is_some() {
        format!("cannot read the {subject} or write its content, check the disks: {error}; dir={dir}")
    } else {
        let reason = error.to_string().replace(char::is_control, " ");
        format!(
            "{subject} is incomplete, damaged or uses an unsupported option, copy it again or unpack it with \
             its own tool: {reason}"
        )
    };
    StorageError::NoSnapshot(text)
}

/// Wraps an error that has its advice, so that it passes through readers until [`explain`] unwraps it.
fn refusal(reason: impl Into<StorageError>) -> io::Error {
    io::Error::other(reason.into())
}

/// Unpacks one container into a scratch file, which is a snapshot or another container.
fn unpack_layer(
    container: Container,
    file: File,
    scratch: &Path,
    warnings: &mut Vec<String>,
) -> io::Result<File> {
    let file = BufReader::new(file);
    match container {
        Container::Gzip => spool_if_known(GzipParts(Some(GzDecoder::new(file))), scratch),
        Container::Zlib => spool_if_known(ZlibDecoder::new(file), scratch),
        Container::Zstd => spool_if_known(ZstdFrames { file, frame: FrameDecoder::new() }, scratch),
        Container::Xz => {
            let allow_multiple_streams = true;
            spool_if_known(XzReader::new_mem_limit(file, allow_multiple_streams, XZ_MEMORY_KIB_MAX), scratch)
        }
        Container::Zip => Entries::of_zip(file, scratch)?.select(warnings),
        Container::Tar => Entries::of_tar(file, scratch)?.select(warnings),
    }
}

fn read_head(content: impl Read) -> io::Result<Vec<u8>> {
    let mut head = Vec::new();
    content.take(HEAD_BYTES).read_to_end(&mut head)?;
    Ok(head)
}

/// Copies a snapshot or a container to a scratch file. Refuses any other content after its first bytes.
fn spool_if_known(mut content: impl Read, scratch: &Path) -> io::Result<File> {
    let head = read_head(&mut content)?;
    match Content::of(&head) {
        Content::Other(other) => Err(refusal(other)),
        Content::Snapshot | Content::Container(_) => spool(&head, &mut content, scratch),
    }
}

/// Copies to a scratch file. It leaves the disk's reserve free, because a running member may share the disk.
fn spool(head: &[u8], rest: &mut dyn Read, scratch: &Path) -> io::Result<File> {
    let mut file = scratch_file(scratch)?;
    let cancel_on_drop = Arc::new(());
    let mut writer = CopyWriter::new(&file, Arc::downgrade(&cancel_on_drop), 0)?;
    io::copy(&mut head.chain(rest), &mut writer)?;
    file.rewind()?;
    Ok(file)
}

/// The files in a zip or a tar.
#[derive(Default)]
struct Entries {
    names: Vec<String>,
    snapshots: Candidates,
    containers: Candidates,
    /// The kind of the whole, by the names.
    directory: Option<Other>,
    /// The kind of the first other file that is recognised.
    other: Option<Other>,
}

/// Entries of one kind. Only the first is unpacked, because several are refused.
#[derive(Default)]
struct Candidates {
    names: Vec<String>,
    first: Option<File>,
}

impl Entries {
    /// Examines the files in a zip. Limits the size of its directory, which the library keeps in memory, but not that
    /// of the files.
    fn of_zip(file: BufReader<File>, scratch: &Path) -> io::Result<Self> {
        let bytes_left = Cell::new(INDEX_BYTES_MAX);
        let mut zip = zip::ZipArchive::new(Metered { file, bytes_left: &bytes_left })?;
        bytes_left.set(u64::MAX);

        let mut entries = Self::default();
        for index in 0..zip.len() {
            if zip.by_index_raw(index)?.encrypted() {
                return Err(refusal(Other::Encrypted("unzip or 7z x")));
            }
            let mut entry = zip.by_index(index)?;
            if entry.is_file() {
                entries.add(shown(entry.name_raw()), &mut entry, scratch)?;
            }
        }
        Ok(entries)
    }

    /// Examines the files in a tar. Limits the size of each entry's headers, which the library keeps in memory, but not
    /// that of the files.
    fn of_tar(file: BufReader<File>, scratch: &Path) -> io::Result<Self> {
        let bytes_left = Cell::new(INDEX_BYTES_MAX);
        let mut tar = tar::Archive::new(Metered { file, bytes_left: &bytes_left });

        let mut entries = Self::default();
        for entry in tar.entries_with_seek()? {
            let mut entry = entry?;
            let kind = entry.header().entry_type();
            if kind.is_file() || kind.is_gnu_sparse() {
                bytes_left.set(u64::MAX);
                let name = shown(&entry.path_bytes());
                entries.add(name, &mut entry, scratch)?;
            }
            bytes_left.set(INDEX_BYTES_MAX);
        }
        Ok(entries)
    }

    /// Classifies one file by its name and its first bytes. Unpacks it if it is the first snapshot or the first
    /// container. Fails if it belongs to a directory that is usable only as a whole.
    fn add(&mut self, name: String, content: &mut dyn Read, scratch: &Path) -> io::Result<()> {
        if self.names.len() == ENTRIES_MAX {
            let text =
                format!("container has more than {ENTRIES_MAX} files: unpack the snapshot, and pass it");
            return Err(refusal(StorageError::NoSnapshot(text)));
        }
        match Other::of_entry(Path::new(&name)) {
            Some(directory) if directory.needs_all_files() => return Err(refusal(directory)),
            directory => self.directory = self.directory.or(directory),
        }
        self.names.push(name.clone());

        let head = read_head(&mut *content)?;
        let candidates = match Content::of(&head) {
            Content::Snapshot => &mut self.snapshots,
            Content::Container(_) => &mut self.containers,
            Content::Other(Other::Empty | Other::Text | Other::Markup | Other::Unknown) => return Ok(()),
            Content::Other(other) => {
                self.other.get_or_insert(other);
                return Ok(());
            }
        };

        candidates.names.push(name);
        if candidates.first.is_none() {
            candidates.first = Some(spool(&head, content, scratch)?);
        }
        Ok(())
    }

    /// Returns the only snapshot, or else the only container. OpenShift puts a container of manifests beside its snapshot.
    fn select(mut self, warnings: &mut Vec<String>) -> io::Result<File> {
        let refused = |text: &str, names: &[String]| {
            refusal(StorageError::NoSnapshot(format!("{text}; {}", listed(names))))
        };

        let chosen = if self.snapshots.names.is_empty() { self.containers } else { self.snapshots };
        let Some(file) = chosen.first else {
            return Err(match self.directory.or(self.other) {
                Some(other) => refusal(other),
                None => {
                    refused("found no snapshot in the container: unpack it, and check its files", &self.names)
                }
            });
        };
        if chosen.names.len() > 1 {
            return Err(refused(
                "container may have several snapshots: unpack it, and pass one",
                &chosen.names,
            ));
        }

        self.names.retain(|name| !chosen.names.contains(name));
        if !self.names.is_empty() {
            warnings.push(format!("other files in the container are left out; {}", listed(&self.names)));
        }
        Ok(file)
    }
}

/// Returns the end of a path, with escapes for a terminal.
fn shown(path: &[u8]) -> String {
    let start = path.len().saturating_sub(NAME_BYTES_MAX);
    path[start..].escape_ascii().to_string()
}

fn listed(names: &[String]) -> String {
    let first_names = &names[..names.len().min(NAMES_MAX)];
    format!("count={} names={}", names.len(), first_names.join(","))
}

/// A file whose reads fail once `bytes_left` is used up.
struct Metered<'a> {
    file: BufReader<File>,
    bytes_left: &'a Cell<u64>,
}

impl Read for Metered<'_> {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        let count = self.file.read(bytes)?;
        let Some(left) = self.bytes_left.get().checked_sub(count as u64) else {
            return Err(io::Error::other("list of files is missing or too large"));
        };
        self.bytes_left.set(left);
        Ok(count)
    }
}

impl Seek for Metered<'_> {
    fn seek(&mut self, position: SeekFrom) -> io::Result<u64> {
        self.file.seek(position)
    }
}

/// Reads all parts of a gzip file. The library's reader fails at the zeros with which tapes and `dd` fill a block.
struct GzipParts(Option<GzDecoder<BufReader<File>>>);

impl Read for GzipParts {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        loop {
            // `self.0` decodes the current part of the gzip file, and is `None` after the last.
            let count = self.0.as_mut().map_or(Ok(0), |part| part.read(bytes))?;
            let has_ended = count == 0 && !bytes.is_empty();
            let Some(part) = self.0.take_if(|_| has_ended) else { return Ok(count) };

            // This part has ended. Skip the padding, and begin the next part if there is one.
            let mut file = part.into_inner();
            while file.fill_buf()?.first() == Some(&0) {
                file.consume(1);
            }
            if !file.fill_buf()?.is_empty() {
                self.0 = Some(GzDecoder::new(file));
            }
        }
    }
}

/// Reads all frames of a zstd file. The library's reader ends after the first, and does not compare its checksum.
struct ZstdFrames {
    file: BufReader<File>,
    frame: FrameDecoder,
}

impl Read for ZstdFrames {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        while self.frame.can_collect() == 0 {
            if !self.frame.is_finished() {
                let one_block = BlockDecodingStrategy::UptoBlocks(1);
                self.frame.decode_blocks(&mut self.file, one_block).map_err(io::Error::other)?;
                continue;
            }

            // The frame has ended. Compare its checksum, and begin the next one.
            let stored = self.frame.get_checksum_from_data();
            if stored.is_some() && stored != self.frame.get_calculated_checksum() {
                return Err(io::Error::other("checksum does not match"));
            }
            if self.file.fill_buf()?.is_empty() {
                return Ok(0);
            }
            match self.frame.reset(&mut self.file) {
                Err(FrameDecoderError::ReadFrameHeaderError(ReadFrameHeaderError::SkipFrame {
                    length,
                    ..
                })) => {
                    self.file.seek_relative(length.into())?;
                }
                Err(FrameDecoderError::WindowSizeTooBig { .. }) => {
                    return Err(refusal(Other::Packed("zstd -d --long=31")));
                }
                result => result.map_err(io::Error::other)?,
            }
        }
        self.frame.read(bytes)
    }
}
