//! Lease requests as commands in the log.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use folkmoot_proto::etcdserverpb as pb;
use prost::Message as _;

use crate::command::{Command, Kind};
use crate::error::Fatal;
use crate::types::{LeaseId, LogIndex, Term};

fn unreadable(what: &str) -> Fatal {
    Fatal::Entry(format!("{what} command cannot be decoded"))
}

/// The body of a grant: `etcdserverpb.LeaseGrantRequest` with one more field.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct Grant {
    /// Time to live, in seconds.
    #[prost(int64, tag = "1")]
    pub ttl: i64,
    /// Id of the lease; 0 if not set.
    #[prost(int64, tag = "2")]
    pub id: i64,
    /// The [`ClientId`](crate::types::ClientId) of the owner; 0 for none. The command's caller can't supply it, because
    /// there is none while authentication is disabled.
    #[prost(fixed64, tag = "100")]
    pub client: u64,
}

impl Grant {
    /// Returns the command for this grant.
    pub fn command(self) -> Command {
        Command::new(Kind::LeaseGrant, self.encode_to_vec())
    }
}

/// Returns the command that grants a lease without an owner for `ttl` seconds.
pub fn grant(id: i64, ttl: i64) -> Command {
    Grant { ttl, id, client: 0 }.command()
}

/// Decodes a grant.
pub fn decode_grant(body: Bytes) -> Result<Grant, Fatal> {
    Grant::decode(body).map_err(|_| unreadable("lease grant"))
}

/// Returns the command with which a client revokes a lease.
pub fn revoke(id: i64) -> Command {
    let body = pb::LeaseRevokeRequest { id }.encode_to_vec();
    Command::new(Kind::LeaseRevoke, body)
}

/// Decodes the lease id of a revocation.
pub fn decode_revoke(body: Bytes) -> Result<i64, Fatal> {
    Ok(pb::LeaseRevokeRequest::decode(body).map_err(|_| unreadable("lease revoke"))?.id)
}

/// Returns the command that ends expired leases. It contains the term of the proposing leader, and for each lease the
/// log index of its grant.
pub fn expire(term: Term, leases: &[(LeaseId, LogIndex)]) -> Command {
    let mut body = BytesMut::with_capacity(8 + 16 * leases.len());
    body.put_u64_le(term.0);
    for (id, grant_index) in leases {
        body.put_i64_le(id.get());
        body.put_u64_le(grant_index.0);
    }
    Command::new(Kind::LeaseExpire, body.freeze())
}

/// Decodes the proposing leader's term and the expired leases.
pub fn decode_expire(mut body: Bytes) -> Result<(Term, Vec<(LeaseId, LogIndex)>), Fatal> {
    if body.len() % 16 != 8 {
        return Err(unreadable("lease expiry"));
    }
    let term = Term(body.get_u64_le());
    let mut leases = Vec::with_capacity(body.len() / 16);
    while body.has_remaining() {
        let id = LeaseId::from_wire(body.get_i64_le()).ok_or_else(|| unreadable("lease expiry"))?;
        leases.push((id, LogIndex(body.get_u64_le())));
    }
    Ok((term, leases))
}

/// Returns the command that stores the remaining time to live of leases, in seconds.
pub fn checkpoint(leases: &[(LeaseId, i64)]) -> Command {
    let checkpoints = leases
        .iter()
        .map(|(id, remaining)| pb::LeaseCheckpoint { id: id.get(), remaining_ttl: *remaining })
        .collect();
    let body = pb::LeaseCheckpointRequest { checkpoints }.encode_to_vec();
    Command::new(Kind::LeaseCheckpoint, body)
}

/// Decodes lease checkpoints; those without a lease id are skipped.
pub fn decode_checkpoint(body: Bytes) -> Result<Vec<(LeaseId, i64)>, Fatal> {
    let request = pb::LeaseCheckpointRequest::decode(body).map_err(|_| unreadable("lease checkpoint"))?;
    Ok(request
        .checkpoints
        .iter()
        .filter_map(|point| Some((LeaseId::from_wire(point.id)?, point.remaining_ttl)))
        .collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expiry_commands_round_trip_and_are_refused_if_truncated() {
        let ids = [5, -7].into_iter().filter_map(LeaseId::from_wire);
        let leases: Vec<_> = ids.map(|id| (id, LogIndex(3))).collect();
        let command = expire(Term(9), &leases);
        assert_eq!(decode_expire(command.body.clone()).unwrap(), (Term(9), leases));
        assert!(decode_expire(command.body.slice(..11)).is_err());
        assert!(decode_expire(Bytes::new()).is_err());
    }
}
