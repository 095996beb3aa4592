//! Fuzzes the writing and verification of backup archives.

use std::io::Read as _;

use crc32c::{crc32c, crc32c_append};
use folkmoot_core::env::{Engine as _, Family, MemoryEngine, WriteBatch};
use folkmoot_storage::archive::{ARCHIVE_FORMAT, ArchiveSummary, verify_archive, write_archive};

use crate::input::Input;

/// Checks that an archive with valid checksums is accepted if and only if its rows are complete, sorted and correctly
/// counted. Also checks that the writer's output passes verification, but fails it once modified or truncated.
pub fn snapshot_archive(data: &[u8]) {
    let mut input = Input(data);
    let (archive, rows) = forge(&mut input);
    let verified = verify_archive(&archive[..]);
    assert_eq!(verified.is_ok(), rows.is_some(), "{verified:?}");
    let (Ok(forged), Some(rows)) = (verified, rows) else { return };

    let engine = MemoryEngine::new();
    let mut archive = Vec::new();
    engine.write(&rows).unwrap();
    let written = write_archive(&engine, &mut archive, &forged.header).unwrap();
    assert_eq!(written.family_rows, forged.family_rows);
    let cut = input.below(archive.len());
    let has_digest = input.flag();
    if has_digest {
        archive.extend(written.sha256);
    }
    let (start, end) = archive.split_at(cut);
    assert_eq!(verify_archive(start.chain(end)).unwrap(), ArchiveSummary { has_digest, ..written });
    assert!(verify_archive(start).is_err(), "shortened archive accepted");
    input.damage(&mut archive);
    assert!(verify_archive(&archive[..]).is_err(), "changed archive accepted");
}

/// Builds an archive by hand, following the documented format. Returns its bytes and, if it is valid, its rows.
fn forge(input: &mut Input<'_>) -> (Vec<u8>, Option<WriteBatch>) {
    let mut is_valid = true;
    // Usually returns `number` unchanged, but occasionally returns a wrong value to make the archive invalid.
    let mut claim = |input: &mut Input<'_>, number: usize| {
        let claimed = if input.rarely() { input.number(200) as u32 } else { number as u32 };
        is_valid &= claimed == number as u32;
        claimed
    };
    let format = claim(input, ARCHIVE_FORMAT as usize);
    let mut archive = [&b"FOLKARC\n"[..], &format.to_le_bytes(), input.bytes()].concat();
    archive.resize(508, 0);
    let seed = crc32c(&archive);
    archive.extend(seed.to_le_bytes());

    let mut rows = WriteBatch::new();
    let mut keys = Vec::new();
    let mut is_whole = true;
    let blocks = usize::from(input.byte() % 8);
    for number in 0..blocks {
        let family = Family::ALL[input.below(Family::ALL.len())];
        let count = usize::from(input.byte() % 4);
        let mut payload = Vec::new();
        for _ in 0..count {
            let key = input.key();
            let value = input.value();
            payload.extend([&key, &value].map(|part| (part.len() as u32).to_le_bytes()).concat());
            payload.extend([&key[..], &value].concat());
            rows.put(family, &key, &value);
            keys.push((family, key));
        }
        let uncounted = if input.rarely() { input.bytes() } else { &[] };
        is_whole &= uncounted.is_empty();
        payload.extend(uncounted);
        // If extra bytes were appended, keep the true count: a wrong one could make them parse as valid rows.
        let count = if is_whole { claim(input, count) } else { count as u32 };
        let words = [family.number().into(), claim(input, number), 0, count, claim(input, payload.len())];
        let header = [&b"BLK\n"[..], &words.map(u32::to_le_bytes).concat()].concat();
        let crc = crc32c_append(crc32c_append(seed, &header), &payload);
        archive.extend([&header[..], &crc.to_le_bytes(), &payload].concat());
    }

    let mut trailer = b"END\n\0\0\0\0".to_vec();
    let family_rows = Family::ALL.map(|family| keys.iter().filter(|(of, _)| *of == family).count());
    for count in [blocks].into_iter().chain(family_rows) {
        trailer.extend(u64::from(claim(input, count)).to_le_bytes());
    }
    archive.extend(&trailer);
    archive.extend(crc32c_append(seed, &trailer).to_le_bytes());
    archive.resize(archive.len().next_multiple_of(512), 0);
    (archive, (is_valid && is_whole && keys.is_sorted_by(|a, b| a < b)).then_some(rows))
}

/// Checks that any file is opened or refused in one printable line, and that unpacking it leaves no file behind.
pub fn snapshot_container(data: &[u8]) {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("backup");
    std::fs::write(&path, data).unwrap();
    if let Err(error) = folkmoot_server::Source::open(&path, dir.path()) {
        assert!(!error.to_string().contains(char::is_control), "{error}");
    }
    assert_eq!(dir.path().read_dir().unwrap().count(), 1);
}
