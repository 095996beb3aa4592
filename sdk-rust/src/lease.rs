//! Leases: the store deletes the keys attached to a lease when it expires or is revoked.

use std::time::Duration;

use bytes::Bytes;
use folkmoot_proto::etcdserverpb as pb;

use crate::client::Client;
use crate::clock::BootInstant;
use crate::error::{Error, ErrorKind, Result};
use crate::kv::Header;
use crate::lease_deadline::REVOKED_LEASE_TTL;
use crate::lease_keeper::calls::{GrantedBy, keep_alive_once, revoke, send_revoke, stub, until_login_ends};
use crate::messages::Messages;
use crate::runtime;
use crate::transport::status::{self, Fault};
use crate::transport::{CallOptions, ClientSecret, Connections, RENEWALS_MAX};

/// The first attempt of a single keepalive gets this part of the request timeout.
const FIRST_ATTEMPT_DIVISOR: u32 = 8;
/// Pause between the attempts of a single keepalive.
const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// Longest pause between the single keepalives of a client with an API token.
const TOKEN_PAUSE_MAX: Duration = Duration::from_secs(REVOKED_LEASE_TTL.as_secs() / 3);

/// A granted lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "uniffi", derive(uniffi::Record))]
pub struct Lease {
    /// Id of the lease.
    pub id: i64,
    /// How long the lease lasts unless renewed. The store may grant more than was requested.
    pub ttl: Duration,
}

/// Remaining time of a lease.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "uniffi", derive(uniffi::Record))]
pub struct LeaseTtl {
    /// Member that answered, and the store's revision at that time.
    pub header: Header,
    /// The TTL that the lease was granted with.
    pub granted: Duration,
    /// Remaining time, in whole seconds.
    pub remaining: Duration,
    /// Keys attached to the lease, if requested.
    pub keys: Vec<Bytes>,
}

/// Converts a TTL of the protocol. A negative one counts as zero.
fn from_seconds(seconds: i64) -> Duration {
    Duration::from_secs(seconds.max(0).unsigned_abs())
}

/// Whether a new lease belongs to this client (S-17).
#[derive(Clone, Copy, PartialEq, Eq)]
enum Ownership {
    Owned,
    Unowned,
}

/// Requests a lease. Also returns when the successful attempt was sent: the lease cannot have begun earlier.
async fn send_grant(
    connections: &Connections,
    message: pb::LeaseGrantRequest,
    ownership: Ownership,
) -> Result<(pb::LeaseGrantResponse, BootInstant)> {
    let sent = parking_lot::Mutex::new(BootInstant::now());
    let rpc = |channel, mut request: tonic::Request<_>| {
        if ownership == Ownership::Unowned {
            ClientSecret::remove_from(request.metadata_mut().as_mut());
        }
        *sent.lock() = BootInstant::now();
        async move { stub(channel).lease_grant(request).await }
    };

    // If the store picks the id, retrying is safe: a lease left over from a lost response just expires.
    let mut call = if message.id == 0 { CallOptions::idempotent() } else { CallOptions::once() };
    call.ttl = Some(Duration::from_secs(message.ttl.unsigned_abs()));
    let response = connections.unary(call, message, rpc).await?;
    Ok((response, sent.into_inner()))
}

/// Grants a lease, with the TTL rounded up to seconds. With the `id` 0, the store picks the id. Also returns when the
/// request was sent: the lease cannot have begun earlier.
pub(crate) async fn grant(connections: &Connections, ttl: Duration, id: i64) -> Result<(Lease, BootInstant)> {
    let rounded_up = ttl.as_secs() + u64::from(ttl.subsec_nanos() > 0);
    let seconds =
        i64::try_from(rounded_up).map_err(|_| Error::invalid(format!("lease TTL too large ttl={ttl:?}")))?;

    let (response, sent) =
        send_grant(connections, pb::LeaseGrantRequest { ttl: seconds, id }, Ownership::Owned).await?;
    if !response.error.is_empty() {
        return Err(Error::internal(response.error));
    }
    Ok((Lease { id: response.id, ttl: from_seconds(response.ttl) }, sent))
}

/// Tries the members in turn until one renews the lease. The caller limits the time.
async fn keep_alive_at_any(connections: &Connections, id: i64) -> Result<pb::LeaseKeepAliveResponse> {
    let mut avoid = None;
    let mut token_renewals = 0;
    let mut was_unanswered = false;
    // Time out each attempt, so that the lease does not expire while waiting on an unresponsive member. The member
    // might merely be slow, so each attempt waits longer than the last.
    let mut attempt_timeout = connections.options.request_timeout / FIRST_ATTEMPT_DIVISOR;

    loop {
        let (index, link) = connections.pick(avoid);
        let link = if was_unanswered { connections.fresh_link(index) } else { link };
        let token = connections.current_token();
        let response = keep_alive_once(connections, link.channel.clone(), id, GrantedBy::Anyone, &token);
        match connections.unless_late(index, attempt_timeout, response).await {
            Some(Ok(Some(response))) if response.ttl > 0 => {
                connections.served(index);
                return Ok(response);
            }
            // A member reports a missing lease as a TTL of 0.
            Some(Ok(Some(_))) => {
                let text = format!("the lease does not exist lease={id:x}");
                return Err(Error::new(ErrorKind::LeaseNotFound, text).at(&link.name));
            }
            // The member ended the stream without a response, so try the next one.
            Some(Ok(None)) => {}
            Some(Err(status))
                if token_renewals < RENEWALS_MAX && connections.needs_login(&status, &token) =>
            {
                token_renewals += 1;
                connections.renew_token(&token).await?;
            }
            Some(Err(status)) => match status::fault(&status) {
                Fault::Refused | Fault::Denied | Fault::Token => {
                    return Err(status::error(status, &link.name));
                }
                _ => connections.failed(index),
            },
            None => {
                connections.failed(index);
                attempt_timeout *= 2;
                was_unanswered = true;
            }
        }

        avoid = Some(index);
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

impl Client {
    /// Grants a lease that expires after `ttl` unless it is renewed.
    ///
    /// The TTL is rounded up to whole seconds. A [session](Client::session) renews its lease automatically. On
    /// Folkmoot, only this client, its user and `root` may attach keys to the lease or revoke it (S-17).
    ///
    /// # Cancel safety
    /// If the future is dropped, a lease may remain until it expires.
    pub async fn lease_grant(&self, ttl: Duration) -> Result<Lease> {
        Ok(grant(&*self.connections()?, ttl, 0).await?.0)
    }

    /// Grants a lease with this id.
    ///
    /// # Errors
    /// [`AlreadyExists`](crate::ErrorKind::AlreadyExists) if there is a lease with this id;
    /// [`Ambiguous`](crate::ErrorKind::Ambiguous) if the answer was lost.
    ///
    /// # Cancel safety
    /// As for [`Client::lease_grant`].
    pub async fn lease_grant_as(&self, id: i64, ttl: Duration) -> Result<Lease> {
        Ok(grant(&*self.connections()?, ttl, id).await?.0)
    }

    /// Revokes a lease and deletes its keys. Returns false if the lease did not exist.
    ///
    /// # Cancel safety
    /// If the future is dropped, the lease may or may not be revoked.
    pub async fn lease_revoke(&self, id: i64) -> Result<bool> {
        revoke(&*self.connections()?, id, None).await
    }

    /// Returns the remaining time of a lease, or `None` if it does not exist. With `keys`, also returns its keys.
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    pub async fn lease_ttl(&self, id: i64, keys: bool) -> Result<Option<LeaseTtl>> {
        let response = self.messages().lease_time_to_live(pb::LeaseTimeToLiveRequest { id, keys }).await?;
        // The store reports a missing lease as a negative TTL, not as an error.
        if response.ttl < 0 && response.granted_ttl == 0 {
            return Ok(None);
        }

        Ok(Some(LeaseTtl {
            header: response.header.into(),
            granted: from_seconds(response.granted_ttl),
            remaining: from_seconds(response.ttl),
            keys: response.keys.into_iter().map(|key| self.keys().strip(key)).collect(),
        }))
    }

    /// Returns the ids of all leases, as seen by the responding member.
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    pub async fn leases(&self) -> Result<Vec<i64>> {
        let response = self.messages().lease_leases().await?;
        Ok(response.leases.into_iter().map(|lease| lease.id).collect())
    }

    /// Renews a lease once. Sessions renew their leases automatically. To outlast the rotation of an API token, repeat
    /// this call every 5 s, however long the TTL is (S-18).
    ///
    /// # Errors
    /// [`LeaseNotFound`](crate::ErrorKind::LeaseNotFound) if the lease has expired or was revoked.
    ///
    /// # Cancel safety
    /// If the future is dropped, the lease may or may not be renewed.
    pub async fn lease_keep_alive_once(&self, id: i64) -> Result<Lease> {
        let response = self.messages().lease_keep_alive(id).await?;
        Ok(Lease { id, ttl: from_seconds(response.ttl) })
    }

    /// Waits between two calls of [`Client::lease_keep_alive_once`], for at most `pause`. Needs a Tokio runtime.
    ///
    /// The revocation of an API token shortens its leases (S-18), so such a client renews as soon as its login ends. It
    /// also renews every few seconds, because a member that hangs can't report that, and one that restarts forgets who
    /// holds the lease.
    #[cfg_attr(feature = "unstable", visibility::make(pub))]
    pub(crate) async fn until_renewal_is_due(&self, pause: Duration) {
        match self.connections() {
            Ok(connections) if pause > TOKEN_PAUSE_MAX && connections.has_api_token() => {
                let _ = tokio::time::timeout(TOKEN_PAUSE_MAX, until_login_ends(&connections)).await;
            }
            _ => tokio::time::sleep(pause).await,
        }
    }

    /// Returns the number of keepalive streams.
    #[cfg_attr(feature = "unstable", visibility::make(pub))]
    pub(crate) fn keepalive_stream_count(&self) -> usize {
        self.process_state().map_or(0, |state| state.keeper.stream_count())
    }
}

impl Messages {
    /// See [`Client::lease_grant`]. As with etcd's clients, this lease has no owner.
    pub async fn lease_grant(&self, message: pb::LeaseGrantRequest) -> Result<pb::LeaseGrantResponse> {
        Ok(send_grant(&*self.connections()?, message, Ownership::Unowned).await?.0)
    }

    /// See [`Client::lease_revoke`]. Unlike that method, this one fails if the lease does not exist.
    pub async fn lease_revoke(&self, message: pb::LeaseRevokeRequest) -> Result<pb::LeaseRevokeResponse> {
        send_revoke(&*self.connections()?, message, None).await
    }

    /// See [`Client::lease_ttl`].
    pub async fn lease_time_to_live(
        &self,
        message: pb::LeaseTimeToLiveRequest,
    ) -> Result<pb::LeaseTimeToLiveResponse> {
        let rpc = |channel, request| async move { stub(channel).lease_time_to_live(request).await };
        self.connections()?.unary(CallOptions::read(), message, rpc).await
    }

    /// See [`Client::leases`].
    pub async fn lease_leases(&self) -> Result<pb::LeaseLeasesResponse> {
        let rpc = |channel, request| async move { stub(channel).lease_leases(request).await };
        self.connections()?.unary(CallOptions::read(), pb::LeaseLeasesRequest {}, rpc).await
    }

    /// See [`Client::lease_keep_alive_once`].
    pub async fn lease_keep_alive(&self, id: i64) -> Result<pb::LeaseKeepAliveResponse> {
        let connections = self.connections()?;
        let timeout = connections.options.request_timeout;

        // Create the timer inside the async block, because creating it requires a Tokio runtime context.
        let limited = async { tokio::time::timeout(timeout, keep_alive_at_any(&connections, id)).await };
        match runtime::within(&connections.handle, limited).await {
            Ok(outcome) => outcome,
            Err(_) => Err(Error::new(ErrorKind::DeadlineExceeded, "no member renewed the lease in time")),
        }
    }
}
