//! Writes a store as a database of etcd.

use std::io::{self, Write};

use folkmoot_core::apply::meta::Applied;
use folkmoot_core::auth::{self, EtcdAuth};
use folkmoot_core::env::{Engine as _, Family, MemoryEngine, ScanStep, WriteBatch};
use folkmoot_core::lease;
use folkmoot_core::mvcc::builder::{revision_key, to_etcd};
use folkmoot_core::types::Revision;
use prost::Message as _;

use super::bolt::Writer;
use super::{CLUSTER_BUCKETS, Lease};
use crate::archive::RowSource;

/// Writes keys, history, leases, users and roles to `out`. Returns the bytes with which the caller must then overwrite
/// the start of the file. The file names no version, so etcd 3.4 to 3.7 all start on it.
pub fn export(rows: &dyn RowSource, out: impl Write) -> io::Result<Vec<u8>> {
    let applied = rows.applied().map_err(io::Error::other)?;
    let mut writer = Writer::new(out)?;

    let last_revision = write_keys(&mut writer, rows, &applied)?;
    write_leases(&mut writer, rows)?;
    write_meta(&mut writer, &applied, last_revision)?;
    write_auth(&mut writer, &read_auth(rows)?)?;
    for name in CLUSTER_BUCKETS {
        writer.end_bucket(name)?;
    }
    writer.finish()
}

/// Writes the bucket `key`, and returns the revision of its last row.
fn write_keys(writer: &mut Writer<impl Write>, rows: &dyn RowSource, applied: &Applied) -> io::Result<i64> {
    let mut buffer = Vec::new();
    let mut last_revision = 0;
    for_each(rows, Family::Rev, |key, row| {
        let (revision, key, value) = to_etcd(key, row, &mut buffer).map_err(io::Error::other)?;
        // Later rows belong to a log entry that is only partly written.
        if revision > applied.revision {
            return Ok(());
        }
        last_revision = revision;
        writer.put(key, value)
    })?;
    writer.end_bucket("key")?;
    Ok(last_revision)
}

fn write_leases(writer: &mut Writer<impl Write>, rows: &dyn RowSource) -> io::Result<()> {
    for_each(rows, Family::Lease, |key, row| {
        let (id, lease) = lease::rows::decode(key, row).map_err(io::Error::other)?;
        let lease = Lease { id: id.get(), ttl: lease.granted_ttl, remaining_ttl: lease.remaining_ttl };
        writer.put(key, &lease.encode_to_vec())
    })?;
    writer.end_bucket("lease")
}

/// Writes the bucket `meta`, with the compacted revision. `last_revision` is that of the last row of `key`.
fn write_meta(writer: &mut Writer<impl Write>, applied: &Applied, last_revision: i64) -> io::Result<()> {
    // No log comes with the file, so the index and the term are placeholders.
    writer.put(b"consistent_index", &1_u64.to_be_bytes())?;
    if applied.compact_revision > 0 {
        let compacted = revision_key(Revision::start_of(applied.compact_revision));
        // The compaction is normally only scheduled, so that etcd removes the compacted rows that remain. But after a
        // restore has bumped the revision, no row has it, and etcd 3.4 then takes it only from a finished compaction.
        if last_revision < applied.compact_revision {
            writer.put(b"finishedCompactRev", &compacted)?;
        }
        writer.put(b"scheduledCompactRev", &compacted)?;
    }
    writer.put(b"term", &1_u64.to_be_bytes())?;
    writer.end_bucket("meta")
}

fn write_auth(writer: &mut Writer<impl Write>, auth: &EtcdAuth) -> io::Result<()> {
    writer.put(b"authEnabled", &[auth.is_enabled.into()])?;
    writer.put(b"authRevision", &auth.revision.to_be_bytes())?;
    writer.end_bucket("auth")?;

    for user in &auth.users {
        writer.put(&user.name, &user.encode_to_vec())?;
    }
    writer.end_bucket("authUsers")?;

    for role in &auth.roles {
        writer.put(&role.name, &role.encode_to_vec())?;
    }
    writer.end_bucket("authRoles")
}

/// Returns the users and roles, through a copy of the family `sys` in memory.
fn read_auth(rows: &dyn RowSource) -> io::Result<EtcdAuth> {
    let engine = MemoryEngine::new();
    let mut batch = WriteBatch::new();
    for_each(rows, Family::Sys, |key, row| {
        batch.put(Family::Sys, key, row);
        Ok(())
    })?;
    engine.write(&batch).map_err(io::Error::other)?;

    let auth = auth::rows::load(&engine).map_err(io::Error::other)?;
    auth::rows::check_complete(&engine).map_err(io::Error::other)?;
    Ok(EtcdAuth::from(&auth))
}

/// Visits all rows of a family, and stops at the first error.
fn for_each(
    rows: &dyn RowSource,
    family: Family,
    mut visit: impl FnMut(&[u8], &[u8]) -> io::Result<()>,
) -> io::Result<()> {
    let mut outcome = Ok(());
    let scanned = rows.visit_rows(family, &mut |key, row| {
        outcome = visit(key, row);
        if outcome.is_ok() { ScanStep::Next } else { ScanStep::Stop }
    });
    scanned.map_err(io::Error::other).and(outcome)
}
