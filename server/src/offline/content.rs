//! Recognises the things that operators pass as a backup, and has the next step for each that is not a snapshot.

use std::collections::VecDeque;
use std::io::Cursor;
use std::path::Path;

use folkmoot_storage::{StorageError, archive, etcd};

use crate::backup::{ENCRYPTED_MAGIC, Object};

/// Bytes that [`Content::of`] needs. They include bbolt's second meta page, in case the first is damaged.
pub(super) const HEAD_BYTES: u64 = 65 << 10;
/// Most entries that are examined in a container or a directory.
pub(super) const ENTRIES_MAX: usize = 10_000;

/// The kind of a file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Content {
    /// An archive of Folkmoot, or a bbolt database.
    Snapshot,
    Container(Container),
    Other(Other),
}

/// A format that is unpacked.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Container {
    Gzip,
    Zlib,
    Zstd,
    Xz,
    Zip,
    Tar,
}

/// Data that cannot be restored as it is, although it may be intact.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Other {
    /// Has the command that unpacks it.
    Packed(&'static str),
    /// Has the command that decrypts it.
    Encrypted(&'static str),
    EncryptedBackup,
    ChangeFile,
    Destination,
    FolkmootDir,
    EtcdDir,
    EtcdLog,
    EtcdV2,
    Consul,
    ZooKeeper,
    Sqlite,
    Redis,
    Velero,
    Markup,
    Text,
    Empty,
    Unknown,
}

const MAGICS: &[(&[u8], Content)] = &[
    (&archive::HEADER_MAGIC, Content::Snapshot),
    (b"\x1f\x8b", Content::Container(Container::Gzip)),
    (b"\x78\x01", Content::Container(Container::Zlib)),
    (b"\x78\x5e", Content::Container(Container::Zlib)),
    (b"\x78\x9c", Content::Container(Container::Zlib)),
    (b"\x78\xda", Content::Container(Container::Zlib)),
    (b"\x28\xb5\x2f\xfd", Content::Container(Container::Zstd)),
    // pzstd begins with a skippable frame.
    (b"\x50\x2a\x4d\x18", Content::Container(Container::Zstd)),
    (b"\xfd7zXZ\0", Content::Container(Container::Xz)),
    (b"PK\x03\x04", Content::Container(Container::Zip)),
    (b"PK\x05\x06", Content::Container(Container::Zip)),
    (b"BZh", Content::Other(Other::Packed("bzip2 -dk"))),
    (b"\x04\x22\x4d\x18", Content::Other(Other::Packed("lz4 -d"))),
    (b"7z\xbc\xaf\x27\x1c", Content::Other(Other::Packed("7z x"))),
    (b"Rar!\x1a\x07", Content::Other(Other::Packed("unrar x"))),
    (ENCRYPTED_MAGIC, Content::Other(Other::EncryptedBackup)),
    (b"age-encryption.org/", Content::Other(Other::Encrypted("age --decrypt"))),
    (b"-----BEGIN AGE ENCRYPTED", Content::Other(Other::Encrypted("age --decrypt"))),
    (b"-----BEGIN PGP MESSAGE", Content::Other(Other::Encrypted("gpg --decrypt"))),
    (b"Salted__", Content::Other(Other::Encrypted("openssl enc -d"))),
    (b"U2FsdGVkX1", Content::Other(Other::Encrypted("openssl enc -d -a"))),
    (b"$ANSIBLE_VAULT;", Content::Other(Other::Encrypted("ansible-vault decrypt"))),
    (b"SQLite format 3\0", Content::Other(Other::Sqlite)),
    (b"ZKSN", Content::Other(Other::ZooKeeper)),
    (b"ZKLG", Content::Other(Other::ZooKeeper)),
    (b"REDIS0", Content::Other(Other::Redis)),
    // The length of the first record, and its type: the seed of the checksums.
    (b"\x04\0\0\0\0\0\0\x84\x08\x04", Content::Other(Other::EtcdLog)),
];

impl Content {
    /// Recognises a file by its first [`HEAD_BYTES`].
    pub fn of(head: &[u8]) -> Self {
        // A tar file comes first: it begins with any name, and a database in it lies where a second meta page could.
        if is_tar_header(head) {
            return Self::Container(Container::Tar);
        }
        if let Some((_, content)) = MAGICS.iter().find(|(magic, _)| head.starts_with(magic)) {
            return *content;
        }
        if etcd::is_database(Cursor::new(head)) {
            return Self::Snapshot;
        }

        let is_text = head.iter().all(|byte| !byte.is_ascii_control() || byte.is_ascii_whitespace());
        Self::Other(match head {
            [] => Other::Empty,
            // OpenPGP begins with the packet of a session key: its tag, one or two bytes of length, and its version.
            [0x84 | 0x8c | 0xc1 | 0xc3, _, 3..=6, ..] | [0x85 | 0xc1, _, _, 3 | 6, ..] => {
                Other::Encrypted("gpg --decrypt")
            }
            _ if memchr::memmem::find(head, br#"{"Root":{"Path":"/""#).is_some() => Other::EtcdV2,
            _ if is_text && head.trim_ascii_start().starts_with(b"<") => Other::Markup,
            _ if is_text => Other::Text,
            _ => Other::Unknown,
        })
    }
}

/// Returns whether `head` begins with a tar header that has a valid checksum. The magic would not do: the oldest format
/// has none, and a compressed tar file can show that of its content.
fn is_tar_header(head: &[u8]) -> bool {
    tar::Archive::new(head).entries().is_ok_and(|entries| matches!(entries.raw(true).next(), Some(Ok(_))))
}

impl Other {
    /// Recognises a directory, packed or not, by the path of a file in it.
    pub fn of_entry(path: &Path) -> Option<Self> {
        let name = path.file_name()?.to_str()?;
        let is_in = |folder| path.parent().is_some_and(|parent| parent.ends_with(folder));
        match name {
            "log-mark" => Some(Self::FolkmootDir),
            "state.bin" | "raft.db" => Some(Self::Consul),
            "state.db" => Some(Self::Sqlite),
            "version" if is_in("metadata") => Some(Self::Velero),
            _ if is_in("version-2") => Some(Self::ZooKeeper),
            _ if is_in("wal") && etcd::is_segment(name) => Some(Self::EtcdDir),
            _ if Object::is_name(name) => Some(Self::Destination),
            _ => None,
        }
    }

    /// Recognises a directory by its files, nearest first. Follows no links, and gives up after [`ENTRIES_MAX`]
    /// entries.
    pub fn of_dir(dir: &Path) -> Option<Self> {
        let mut folders = VecDeque::from([dir.to_owned()]);
        let mut entries_left = ENTRIES_MAX;
        while let Some(folder) = folders.pop_front() {
            for entry in folder.read_dir().into_iter().flatten().map_while(Result::ok) {
                entries_left = entries_left.checked_sub(1)?;
                if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                    folders.push_back(entry.path());
                } else if let Some(recognised) = Self::of_entry(&entry.path()) {
                    return Some(recognised);
                }
            }
        }
        None
    }

    /// Returns whether other files hold later writes than a snapshot among them.
    pub fn needs_all_files(self) -> bool {
        matches!(self, Self::FolkmootDir | Self::EtcdDir | Self::Destination)
    }
}

impl From<Other> for StorageError {
    fn from(other: Other) -> Self {
        let text = match other {
            Other::Packed(command) => {
                &format!("a packed file: unpack it with {command}, and pass the result")
            }
            Other::Encrypted(command) => {
                &format!("an encrypted file: decrypt it with {command}, and pass the result")
            }
            Other::EncryptedBackup => {
                "an encrypted backup of Folkmoot: pass it under its original name, with --backup-key-file, to \
                 backup restore or backup verify"
            }
            Other::ChangeFile => {
                "a change file, which needs the backups before it: pass the URL of --backup-to to backup restore"
            }
            Other::Destination => {
                "scheduled backups: pass the directory of --backup-to, unpacked, to backup restore or backup verify"
            }
            Other::FolkmootDir => {
                "a data directory of Folkmoot: unpack it if it is packed, and run `folkmoot serve` on it, or copy it \
                 with folkmoot snapshot save FILE --data-dir DIR"
            }
            Other::EtcdDir => {
                "a data directory of etcd: unpack it if it is packed, and pass the folder that contains member/snap/db \
                 to folkmoot import; for an old copy, add --bump-revision 1000000000"
            }
            Other::EtcdLog => "a part of etcd's log: pass the whole data directory to folkmoot import",
            Other::EtcdV2 => {
                "a .snap file of etcd, which has only members and keys of the v2 API: pass the whole data directory \
                 to folkmoot import"
            }
            Other::Consul => {
                "data of Consul, Nomad or Vault, which only they can restore: for Consul, read the keys with consul \
                 kv export, and write them with consul kv import to folkmoot agent --kv-writes"
            }
            Other::ZooKeeper => {
                "data of ZooKeeper, which only it can restore: read the nodes with its client, and write them with \
                 folkmoot put"
            }
            Other::Sqlite => {
                "an SQLite database, as k3s uses without etcd: restart k3s with --cluster-init, and pass the file \
                 from k3s etcd-snapshot save"
            }
            Other::Redis => {
                "a dump of Redis, which only it can restore: read the keys with its client, and write them with \
                 folkmoot put"
            }
            Other::Velero => "a backup of Velero: restore it with velero into a running Kubernetes",
            Other::Markup => {
                "HTML or XML, such as the error page of a download: read it, and download the file again"
            }
            Other::Text => {
                "text, such as an export of keys, base64 or the output of a command: pass the binary file that \
                 snapshot save wrote"
            }
            Other::Empty => "an empty file: check the command that wrote or copied it",
            Other::Unknown => {
                "no snapshot of Folkmoot or etcd, and no known container: if the file is encrypted or packed, pass \
                 its content"
            }
        };
        Self::NoSnapshot(format!("found {text}"))
    }
}
