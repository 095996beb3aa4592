//! What the commands check and print about the source of a snapshot.

use std::path::Path;

use folkmoot_server::backup::Provenance;
use serde_json::json as value;

use crate::failure::{Failure, Result};
use crate::output::note;

/// Fails if `file` is a URL. The error for a missing file would repeat any credentials in the URL.
pub(super) fn reject_url(file: &Path) -> Result<()> {
    match file.to_string_lossy().split_once(":/") {
        Some((scheme, _)) if !scheme.contains('/') => {
            Err(Failure::usage("expected a file; only snapshot restore and backup read s3://… and file:///…"))
        }
        _ => Ok(()),
    }
}

pub(super) fn note_warnings(warnings: &[String]) {
    for warning in warnings {
        note(&format!("Warning: {warning}"));
    }
}

pub(super) fn source_document(provenance: &Provenance) -> serde_json::Value {
    value!({
        "cluster_id": provenance.cluster_id,
        "members": provenance.members,
        "revision": provenance.revision,
        "as_of_ms": provenance.as_of_ms,
        "last_write_ms": provenance.last_write_ms,
        "file_modified_ms": provenance.file_modified_ms,
    })
}
