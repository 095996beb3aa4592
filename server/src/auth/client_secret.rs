//! The secret by which a client owns its leases, whichever user it logs in as (decision 82).

use bytes::Buf as _;
use folkmoot_core::types::ClientId;
use http::HeaderMap;
use sha2::{Digest as _, Sha256};

/// Metadata with a random text that the client has chosen.
const HEADER: &str = "folkmoot-client-secret";

/// Returns the id of the client that sent a request; `None` if the request has no client secret.
///
/// The id is a hash, so that the log and backups don't contain the secret.
pub fn client_id(headers: &HeaderMap) -> Option<ClientId> {
    let hash: [u8; 32] = Sha256::digest(headers.get(HEADER)?).into();
    ClientId::from_wire(hash.as_slice().get_u64_le().max(1))
}
