//! The metadata with which the SDKs give their writes ids. `docs/decisions/0100-write-ids.md` has its format.

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};

use folkmoot_core::error::Error;
use folkmoot_core::format::WRITE_ID_FORMAT;
use folkmoot_core::types::LogIndex;
use folkmoot_core::write_id::{Position, WriteId};
use http::{HeaderMap, HeaderName, HeaderValue};
use tonic::Status;

use crate::auth::client_id;
use crate::limits::RequestContext;
use crate::member::NodeHandle;
use crate::wire::status;

static WRITE: HeaderName = HeaderName::from_static("folkmoot-write");
static POSITION: HeaderName = HeaderName::from_static("folkmoot-position");
/// The value of a request that has no id, and only asks for the position.
const QUESTION: &str = "?";

/// Returns whether the response to a request is to carry this member's position.
pub fn wants_position(metadata: &HeaderMap) -> bool {
    metadata.contains_key(&WRITE)
}

/// Adds this member's position to a response, if the cluster takes ids.
pub fn add_position(node: &NodeHandle, metadata: &mut HeaderMap) {
    if !takes_ids(node) {
        return;
    }
    // In this order, the revision is not behind the index.
    let text = format!("{:x}.{:x}", node.status().applied(), node.reader().revision());
    let mut value = HeaderValue::try_from(text).expect("hex digits are valid in a header");
    // It changes all the time, and would push the constant headers out of HPACK's table.
    value.set_sensitive(true);
    metadata.insert(&POSITION, value);
}

/// Returns the id of a put, a deletion or a transaction, if it has one. The caller must have been identified.
///
/// # Errors
/// The id is invalid, or the cluster takes none. Dropping it could apply the write twice.
pub fn write_id(node: &NodeHandle, metadata: &HeaderMap) -> Result<Option<Box<WriteId>>, Status> {
    let Some(value) = metadata.get(&WRITE).filter(|value| *value != QUESTION) else { return Ok(None) };
    if !takes_ids(node) {
        return Err(status(Error::WriteUnknown));
    }

    let id = client_id(metadata).and_then(|client| parse(value.to_str().ok()?, client.get())).ok_or_else(
        || Status::invalid_argument("folkmoot: invalid metadata folkmoot-write, leave it to an SDK"),
    )?;
    let hash = |tenant| BuildHasherDefault::<DefaultHasher>::new().hash_one(tenant);
    let tenant = RequestContext::with(|call| call.tenant.clone()).flatten().map_or(0, hash);
    Ok(Some(Box::new(WriteId { tenant, ..id })))
}

fn takes_ids(node: &NodeHandle) -> bool {
    node.status().entry_format() >= WRITE_ID_FORMAT
}

fn parse(text: &str, client: u64) -> Option<WriteId> {
    let mut parts = text.split('.');
    let mut next = || u64::from_str_radix(parts.next()?, 16).ok();
    // Several processes can share a client secret, and each counts its own writes.
    let client = u128::from(client) << u64::BITS | u128::from(next()?);
    let number = next()?;
    let oldest_open = next().filter(|oldest| *oldest <= number)?;
    let position = Position { index: LogIndex(next()?), revision: next()?.try_into().ok()? };
    parts.next().is_none().then_some(WriteId { client, number, oldest_open, position, ..WriteId::default() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_has_five_hexadecimal_numbers_and_belongs_to_its_client() {
        let position = Position { index: LogIndex(0xd), revision: 0xe };
        let id =
            WriteId { client: 7 << 64 | 0xa, number: 0xc, oldest_open: 0xb, position, ..WriteId::default() };
        assert_eq!(parse("a.c.b.d.e", 7), Some(id));

        for text in ["", "a.c.b.d", "a.c.b.d.e.f", "a.b.c.d.e", "a.c.b.d.-1", "a.c.b.d.8000000000000000"] {
            assert_eq!(parse(text, 7), None, "{text}");
        }
    }
}
