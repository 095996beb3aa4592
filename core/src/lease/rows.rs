//! Format of a lease in [`crate::env::Family::Lease`].
//!
//! The row key is the lease id as a big-endian i64. The value is three unsigned varints: the TTL in seconds, the
//! seconds left at the last checkpoint (0 if there is none), and the log index of the grant. The keys of a lease are
//! not stored here: the record of each key contains its lease id.
//!
//! If the lease has an owner, the client id follows as a little-endian u64, and the rest is the user's name, if any.

use bytes::{Buf, BufMut};

use crate::error::Fatal;
use crate::limits::LEASE_TTL_MAX;
use crate::types::{ClientId, LeaseId, LogIndex};
use crate::varint::{get_uv, put_uv};

use super::{Lease, LeaseOwner};

/// Returns the row key of a lease.
pub fn key(id: LeaseId) -> [u8; 8] {
    id.get().to_be_bytes()
}

/// Returns the row value of a lease.
pub fn encode(lease: &Lease) -> Vec<u8> {
    let mut value = Vec::with_capacity(6);
    put_uv(&mut value, lease.granted_ttl.unsigned_abs());
    put_uv(&mut value, lease.remaining_ttl.unsigned_abs());
    put_uv(&mut value, lease.grant_index.0);
    if let Some(owner) = &lease.owner {
        value.put_u64_le(owner.client.get());
        value.put_slice(owner.user.as_deref().unwrap_or_default().as_bytes());
    }
    value
}

/// Returns the row value of a lease of 60 seconds, for keys whose own lease is not in the data that is restored.
pub fn substitute() -> Vec<u8> {
    encode(&Lease::new(60, 0, LogIndex(0)))
}

/// Decodes a row; the returned lease has no keys.
///
/// # Errors
/// `Damaged` if the bytes are not in the format of [`key`] and [`encode`].
pub fn decode(key: &[u8], value: &[u8]) -> Result<(LeaseId, Lease), Fatal> {
    let damaged =
        |what: &str| Fatal::Damaged(format!("lease row has {what}; key={key:02x?} value={value:02x?}"));
    let id = <[u8; 8]>::try_from(key)
        .ok()
        .and_then(|bytes| LeaseId::from_wire(i64::from_be_bytes(bytes)))
        .ok_or_else(|| damaged("an invalid key"))?;
    let mut rest = value;
    let mut seconds = || {
        get_uv(&mut rest)
            .and_then(|seconds| i64::try_from(seconds).ok())
            .filter(|seconds| *seconds <= LEASE_TTL_MAX)
            .ok_or_else(|| damaged("an invalid value"))
    };
    let granted_ttl = seconds()?;
    let remaining_ttl = seconds()?;
    let grant_index = LogIndex(get_uv(&mut rest).ok_or_else(|| damaged("an invalid value"))?);
    if granted_ttl == 0 {
        return Err(damaged("an invalid value"));
    }

    let mut lease = Lease::new(granted_ttl, remaining_ttl, grant_index);
    if rest.has_remaining() {
        let owner = decode_owner(rest).ok_or_else(|| damaged("an invalid value"))?;
        lease.owner = Some(Box::new(owner));
    }
    Ok((id, lease))
}

fn decode_owner(mut bytes: &[u8]) -> Option<LeaseOwner> {
    let client = ClientId::from_wire(bytes.try_get_u64_le().ok()?)?;
    let name = str::from_utf8(bytes).ok()?;
    Some(LeaseOwner { client, user: (!name.is_empty()).then(|| name.into()) })
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn a_lease_row_reads_back_as_it_was_written(
            id in any::<i64>().prop_filter("no lease", |id| *id != 0),
            granted in 1..=LEASE_TTL_MAX,
            remaining in 0..=LEASE_TTL_MAX,
            at in any::<u64>(),
            client in 0..3u64,
            user in prop::option::of(".{1,9}"),
        ) {
            let id = LeaseId::from_wire(id).expect("filtered");
            let mut lease = Lease::new(granted, remaining, LogIndex(at));
            let user = user.map(Into::into);
            lease.owner = ClientId::from_wire(client).map(|client| Box::new(LeaseOwner { client, user }));
            let (read_id, read) = decode(&key(id), &encode(&lease)).unwrap();
            prop_assert_eq!(read_id, id);
            prop_assert_eq!(read, lease);
        }

        #[test]
        fn any_bytes_give_a_lease_or_an_error(
            key in prop::collection::vec(any::<u8>(), 0..12),
            value in prop::collection::vec(any::<u8>(), 0..24),
        ) {
            if let Ok((id, lease)) = decode(&key, &value) {
                prop_assert_eq!(super::key(id).to_vec(), key);
                prop_assert!(lease.granted_ttl > 0 && lease.remaining_ttl >= 0);
            }
        }
    }
}
