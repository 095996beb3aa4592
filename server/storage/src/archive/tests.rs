use folkmoot_core::env::WriteBatch;
use folkmoot_core::types::{LogIndex, Term};
use sha2::{Digest, Sha256};

use super::*;
use crate::error::StorageError;

fn header() -> ArchiveHeader {
    ArchiveHeader {
        cluster_id: ClusterId(0xc1),
        member_id: MemberId(0x3e),
        revision: 42,
        applied: LogPoint { index: LogIndex(77), term: Term(5) },
    }
}

pub(crate) fn fill(engine: &dyn Engine, rows: u32) {
    let mut batch = WriteBatch::new();
    for row in 0..rows {
        let value: Vec<u8> = (0..row % 700).map(|at| (at ^ row) as u8).collect();
        batch.put(Family::Rev, &row.to_be_bytes(), &value);
        batch.put(Family::Idx, &[&row.to_be_bytes()[..], b"idx"].concat(), b"");
    }
    batch.put(Family::Lease, b"", b"empty key");
    batch.put(Family::Sys, b"member/1", b"old");
    batch.put(Family::Sys, b"cver", b"1");
    batch.put(Family::Meta, b"applied", b"77");
    engine.write(&batch).expect("write");
}

pub(crate) fn archive_of(rows: &dyn RowSource) -> (Vec<u8>, ArchiveSummary) {
    let mut bytes = Vec::new();
    let summary = write_archive(rows, &mut bytes, &header()).expect("write");
    (bytes, summary)
}

pub(crate) fn small_archive() -> Vec<u8> {
    let engine = MemoryEngine::new();
    fill(&engine, 3);
    archive_of(&engine).0
}

#[test]
fn an_archive_verifies_and_has_a_size_that_etcdctl_accepts() {
    for rows in [0, 1, 10, 1000] {
        let engine = MemoryEngine::new();
        fill(&engine, rows);
        let (mut bytes, written) = archive_of(&engine);
        assert_eq!(bytes.len() % 512, 0);
        assert_eq!(written.bytes, bytes.len() as u64);
        assert_eq!(written.rows(), u64::from(rows) * 2 + 4);
        assert_eq!(written.sha256, <[u8; 32]>::from(Sha256::digest(&bytes)));
        assert_eq!(verify_archive(&bytes[..]).expect("whole"), written);
        bytes.extend_from_slice(&written.sha256);
        assert_eq!(bytes.len() % 512, 32);
        let verified = verify_archive(&bytes[..]).expect("whole");
        assert_eq!(verified, ArchiveSummary { has_digest: true, ..written });
    }
}

#[test]
fn an_archive_cut_at_any_byte_is_refused() {
    let mut bytes = small_archive();
    let whole = bytes.len();
    bytes.extend_from_slice(&Sha256::digest(&bytes));
    for cut in (0..bytes.len()).filter(|cut| *cut != whole) {
        assert!(verify_archive(&bytes[..cut]).is_err(), "cut={cut}");
    }
    bytes.push(0);
    assert!(verify_archive(&bytes[..]).is_err(), "one byte too many");
}

#[test]
fn every_flipped_bit_of_an_archive_is_noticed() {
    let mut bytes = small_archive();
    bytes.extend_from_slice(&Sha256::digest(&bytes));
    for bit in 0..bytes.len() * 8 {
        bytes[bit / 8] ^= 1 << (bit % 8);
        assert!(verify_archive(&bytes[..]).is_err(), "bit={bit}");
        bytes[bit / 8] ^= 1 << (bit % 8);
    }
}

#[test]
fn a_newer_archive_is_refused_with_its_version() {
    let mut bytes = small_archive();
    bytes[8] = 2;
    let crc = crc32c::crc32c(&bytes[..HEADER_BYTES - 4]);
    bytes[HEADER_BYTES - 4..HEADER_BYTES].copy_from_slice(&crc.to_le_bytes());
    let error = verify_archive(&bytes[..]).expect_err("newer");
    assert!(matches!(error, StorageError::ArchiveFormat { format: 2, .. }), "{error}");
}
