//! The `meta` file, which stores the data directory's format version, cluster id, member id and disk id.

use std::path::Path;

use folkmoot_core::types::{ClusterId, MemberId};

use super::DirIdentity;
use crate::error::StorageError;
use crate::text::{self, Fields};

/// Version of the directory's format. Lower numbers belong to builds that were never released.
const FORMAT: u64 = 4;
const TITLE: &str = "folkmoot data directory";
/// Content of the file while the member is being created.
pub(super) const INCOMPLETE: &[u8] = b"folkmoot is creating this member\n";

/// Content of the file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Meta {
    /// Cluster and member that the directory belongs to.
    pub identity: DirIdentity,
    /// Disk id, in the field `incarnation`.
    pub disk_id: u64,
}

/// Encodes the file.
pub(super) fn encode(Meta { identity, disk_id }: Meta) -> Vec<u8> {
    let DirIdentity { cluster_id, member_id } = identity;
    let fields = [
        ("format", FORMAT.to_string()),
        ("cluster", cluster_id.to_string()),
        ("member", member_id.to_string()),
        ("incarnation", format!("{disk_id:x}")),
    ];
    text::encode(TITLE, &fields)
}

/// Reads the file.
pub(super) fn read(path: &Path) -> Result<Meta, StorageError> {
    decode(path, &text::read(path)?)
}

/// Decodes the file; the path is used in errors.
pub(super) fn decode(path: &Path, bytes: &[u8]) -> Result<Meta, StorageError> {
    let mut fields = Fields::new(path, bytes, TITLE)?;
    // Check the format first, because other formats may have other fields after it.
    let format = fields.next("format")?.parse().map_err(|_| fields.damaged("format is not a number"))?;
    if format > FORMAT {
        return Err(StorageError::UnsupportedFormat { path: path.to_owned(), format, newest: FORMAT });
    }
    if format < FORMAT {
        return Err(StorageError::OlderFormat { path: path.to_owned(), format, oldest: FORMAT });
    }

    let cluster = fields.next("cluster")?;
    let member = fields.next("member")?;
    let disk_id = fields.next("incarnation")?;

    let number = |hex: &str| u64::from_str_radix(hex, 16).map_err(|_| fields.damaged("id is not a number"));
    let identity =
        DirIdentity { cluster_id: ClusterId(number(cluster)?), member_id: MemberId(number(member)?) };
    let disk_id = number(disk_id)?;

    fields.check()?;
    Ok(Meta { identity, disk_id })
}

#[cfg(test)]
mod tests {
    use super::*;

    const OURS: DirIdentity = DirIdentity { cluster_id: ClusterId(0xc1), member_id: MemberId(0x3e) };
    const META: Meta = Meta { identity: OURS, disk_id: 0xabc };

    #[test]
    fn a_newer_meta_file_is_refused_with_its_format() {
        let text = b"folkmoot data directory\nformat 5\nanything\n";
        let error = decode(Path::new("meta"), text).expect_err("newer");
        assert!(matches!(error, StorageError::UnsupportedFormat { format: 5, .. }), "{error}");
    }

    #[test]
    fn every_flipped_bit_of_the_meta_file_is_noticed() {
        let bytes = encode(META);
        assert_eq!(decode(Path::new("meta"), &bytes).expect("whole"), META);
        for bit in 0..bytes.len() * 8 {
            let mut flipped = bytes.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            // The final newline is the only byte whose corruption may go undetected.
            if let Ok(meta) = decode(Path::new("meta"), &flipped) {
                assert_eq!((meta, bit / 8), (META, bytes.len() - 1));
            }
        }
        for cut in 0..bytes.len() - 1 {
            assert!(decode(Path::new("meta"), &bytes[..cut]).is_err(), "cut={cut}");
        }
    }
}
