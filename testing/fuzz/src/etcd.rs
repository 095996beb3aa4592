//! Fuzzes the readers of etcd's database and log.

use std::io::Cursor;
use std::sync::Arc;

use bytes::Bytes;
use folkmoot_core::env::MemoryEngine;
use folkmoot_core::mvcc::{Options, Store};
use folkmoot_core::node::{Bootstrap, bootstrap};
use folkmoot_core::types::ClusterId;
use folkmoot_proto::mvccpb::KeyValue;
use folkmoot_storage::archive::RestoreRow;
use folkmoot_storage::etcd::{Import, LogTail, export};

use crate::input::Input;

fn exported(engine: &MemoryEngine) -> Vec<u8> {
    let mut file = Vec::new();
    let start = export(engine, &mut file).unwrap();
    file[..start.len()].copy_from_slice(&start);
    file
}

/// Imports a file with further changes, opens the store, and exports it. Returns `None` if the file is refused.
fn round_trip(file: &[u8], change: impl FnOnce(&mut Import<'_>)) -> Option<Vec<u8>> {
    let engine = Arc::new(MemoryEngine::new());
    let mut import = Import::read(Cursor::new(file), Some(&*engine)).ok()?;
    change(&mut import);
    let revision = import.revision();
    let compacted = import.compact_revision;
    let key_count = import.key_count();
    let finished = import.finish(&mut |row, batch| {
        if let RestoreRow::Row { family, key, value } = row {
            batch.put(family, key, value);
        }
        Ok(())
    });
    finished.unwrap();
    let store = Store::open(engine.clone(), revision, compacted, Options { value_cache_bytes: 0 }).unwrap();
    assert_eq!(store.key_count() as u64, key_count);
    Some(exported(&engine))
}

/// Checks that a database survives a round trip, and that a damaged one is refused or gives a store that opens.
pub fn etcd_files(data: &[u8]) {
    LogTail::default().add_segment(Bytes::copy_from_slice(data), 0);
    let mut input = Input(data);
    let empty = MemoryEngine::new();
    bootstrap(&empty, &Bootstrap { cluster_id: ClusterId(1), members: Vec::new() }).unwrap();
    let file = round_trip(&exported(&empty), |import| {
        for revision in 2..input.below(12) as i64 {
            // Large values give the tree a branch.
            let value = if input.flag() { vec![0; 17_000].into() } else { input.value() };
            let key = [b"k", &input.key()[..]].concat().into();
            let lease = input.number(3);
            let kv =
                KeyValue { key, value, lease, create_revision: revision, mod_revision: revision, version: 1 };
            import.add(revision, 0, &kv, input.flag()).unwrap();
        }
        import.compact_revision = input.below(12) as i64;
    });
    let mut file = file.unwrap();
    assert!(round_trip(&file, |_| {}).unwrap() == file);
    // Most of the file is padding, so the changes go near the other bytes.
    let places = Vec::from_iter((0..file.len() - 8).filter(|at| file[*at] != 0));
    for _ in 0..=input.below(4) {
        file[places[input.below(places.len())] + input.below(8)] = input.byte();
    }
    round_trip(&file, |_| {});
}
