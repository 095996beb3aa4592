//! `snapshot status`: verifies a file and describes it.

use std::path::Path;

use base16ct::lower::encode_string as hex;
use folkmoot_server::Source;
use serde_json::json as value;

use super::source::{note_warnings, reject_url, source_document};
use crate::context::Context;
use crate::conventions::conventions;
use crate::failure::{Failure, Result};
use crate::output::fields::Fields;
use crate::output::{plain, table};

const STATUS_TITLES: [&str; 5] = ["HASH", "REVISION", "TOTAL KEYS", "TOTAL SIZE", "VERSION"];

pub(super) fn status(context: &Context, path: &Path) -> Result<()> {
    reject_url(path)?;
    let summary = Source::open(path, &std::env::temp_dir())
        .map_err(|error| Failure::new(format!("{error}; file={}", path.display())))?;
    if let Some(fault) = &summary.auth_fault {
        return Err(Failure::new(format!("{fault}; file={}", path.display())));
    }
    note_warnings(&summary.warnings);

    context.printer.print_response(
        || status_text(context, &summary),
        || status_fields(&summary),
        || status_document(&summary),
    )
}

fn status_text(context: &Context, summary: &Source) -> Vec<u8> {
    let Source { revision, key_count, hash, bytes, .. } = summary;
    let cells = [
        format!("{hash:x}"),
        revision.to_string(),
        key_count.to_string(),
        plain::size(*bytes),
        summary.version.clone(),
    ];
    if context.printer.is_table() && conventions().has_etcd_lists {
        return table::draw(&STATUS_TITLES, &[cells.to_vec()]);
    }
    if context.printer.is_table() {
        return context.printer.draw(STATUS_TITLES, [cells]);
    }
    if conventions().snapshot_status_has_columns {
        return plain::lines([cells.join(", ")]);
    }

    let checked = if summary.has_digest { "valid" } else { "valid, without a checksum" };
    let sha256 = hex(&summary.sha256);
    plain::lines([
        format!("{checked}: revision {revision}, {key_count} keys, {bytes} bytes, sha256 {sha256}"),
        format!("Data of {}", summary.provenance),
    ])
}

fn status_fields(summary: &Source) -> Fields {
    Fields::default()
        .value("Hash", summary.hash)
        .value("Revision", summary.revision)
        .value("Keys", summary.key_count)
        .value("Size", summary.bytes)
        .value("Version", &summary.version)
}

fn status_document(summary: &Source) -> serde_json::Value {
    value!({
        // The first five fields are named as in etcdutl.
        "hash": summary.hash,
        "revision": summary.revision,
        "totalKey": summary.key_count,
        "totalSize": summary.bytes,
        "version": summary.version,
        "sha256": hex(&summary.sha256),
        "hasChecksum": summary.has_digest,
        "cluster_id": summary.header.map(|header| header.cluster_id.0),
        "member_id": summary.header.map(|header| header.member_id.0),
        "source": source_document(&summary.provenance),
        "format": if summary.header.is_some() { "folkmoot" } else { "etcd" },
    })
}
