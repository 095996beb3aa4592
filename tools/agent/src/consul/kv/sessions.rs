//! Creates, renews and ends sessions.

use std::sync::Arc;
use std::time::Duration;

use folkmoot_client::{Compare, Delete, ErrorKind, KeyValue, Put, Txn};

use super::layout::{Folder, Session, decode, encode, has_left_since};
use super::{Caller, RETRY_PAUSE, Store, is_transient, store_error};
use crate::error::{Error, Result};
use crate::limits::family;

/// Consul ends a session after twice its TTL. Patroni relies on that, and requests half the time that it needs.
const TTL_FACTOR: u32 = 2;

fn random_id() -> String {
    let digits = format!("{:032x}", rand::random::<u128>());
    [&digits[..8], &digits[8..12], &digits[12..16], &digits[16..20], &digits[20..]].join("-")
}

impl Store {
    /// Stores a new session that belongs to the caller, and returns its id.
    pub async fn create_session(
        self: Arc<Self>,
        caller: Caller,
        mut session: Session,
        ttl: Option<Duration>,
    ) -> Result<String> {
        if let Some(share) = caller.token_share() {
            session.share = share;
            session.write_prefixes.clone_from(&caller.write_prefixes);
        } else {
            // All applications of a host have one address, so the name of the session tells them apart.
            let creator = format!("{}/{:?}/{}", self.local.node, caller.tenant, family(&session.name));
            session.share = xxhash_rust::xxh3::xxh3_64(creator.as_bytes());
        }

        let permit = caller.permit(&self.writes, &caller.subject).await?;
        self.live.lock().admit(session.share)?;
        let creation = async move {
            let _permit = permit;
            self.store_session(&caller, session, ttl).await
        };
        if ttl.is_none() {
            return creation.await;
        }

        // Finish even if the client disconnects. A lease without its session would count towards nobody's share.
        tokio::spawn(creation)
            .await
            .map_err(|_| Error::internal("the session could not be created, retry"))?
    }

    async fn store_session(
        &self,
        caller: &Caller,
        session: Session,
        ttl: Option<Duration>,
    ) -> Result<String> {
        let has_departed = self.has_departed.read().await;
        if *has_departed {
            return Err(Error::unavailable("the agent is leaving, retry after its next start"));
        }

        let id = random_id();
        loop {
            // This read also makes an outage fail the request before anything is written.
            let node = self.get(caller, Folder::Nodes, &session.node).await?;
            let transaction = if session.needs_node() {
                self.require_node(caller, &session, node).await?
            } else {
                Txn::new()
            };

            let mut lease = 0;
            if let Some(ttl) = ttl {
                // Like the commit, the grant may outlast the request's deadline, because only its response has the id.
                lease = match Box::pin(self.client.lease_grant(ttl * TTL_FACTOR)).await {
                    Ok(granted) => granted.id,
                    Err(error) if is_transient(&error) => {
                        tokio::time::sleep(RETRY_PAUSE).await;
                        continue;
                    }
                    Err(error) => return Err(store_error(error)),
                };
            }
            let put = Put::new(Folder::Sessions.key(&id), encode(&session)).lease(lease);
            let committed = self.commit(caller, transaction.and_then(put)).await;
            if lease != 0 {
                self.session_leases.lock().insert(lease, id.clone());
            }

            let with_id = |error: Error| Error::new(error.status, format!("{error} session={id}"));
            if let Some(response) = committed.map_err(with_id)? {
                self.catch_up(response.header.revision).await;
                return Ok(id);
            }
        }
    }

    /// Returns the part of a transaction after which the node of a new session has a record.
    async fn require_node(
        &self,
        caller: &Caller,
        session: &Session,
        record: Option<KeyValue>,
    ) -> Result<Txn> {
        let key = Folder::Nodes.key(&session.node);
        let Some(record) = record else {
            let lease = self.grant(caller, self.node_ttl).await?;
            return Ok(Txn::new().when(Compare::absent(&key)).and_then(Put::new(&key, "").lease(lease)));
        };

        // A record without sessions is about to expire. Only the node's own agent may prolong earlier sessions.
        let is_unused = self.live.lock().needed_lease(&session.node).is_none();
        if is_unused || session.node == self.local.node {
            self.keep_alive(caller, record.lease).await?;
        }
        Ok(Txn::new().when(Compare::exists(key)))
    }

    /// Restarts the TTL of a session, and returns its record; `None` if it has ended.
    pub async fn renew_session(&self, caller: &Caller, id: &str) -> Result<Option<KeyValue>> {
        let _permit = caller.permit(&self.renewals, id).await?;
        let Some(record) = self.own_session(caller, id).await? else { return Ok(None) };
        if record.lease == 0 || self.keep_alive(caller, record.lease).await? {
            return Ok(Some(record));
        }

        // The store deletes the keys of an expired lease a little later. The session must not appear alive meanwhile.
        self.end_session(caller, id).await?;
        Ok(None)
    }

    /// Ends a session, if it exists.
    pub async fn destroy_session(&self, caller: &Caller, id: &str) -> Result<()> {
        let _permit = caller.permit(&self.writes, &caller.subject).await?;
        self.own_session(caller, id).await?;
        self.end_session(caller, id).await
    }

    /// Returns the record of a session, if it exists. Fails if the caller may not use it.
    async fn own_session(&self, caller: &Caller, id: &str) -> Result<Option<KeyValue>> {
        let record = self.get(caller, Folder::Sessions, id).await?;
        if let Some(session) = record.as_ref().and_then(decode::<Session>) {
            caller.require_access_to(&session)?;
        }
        Ok(record)
    }

    pub(super) async fn end_session(&self, caller: &Caller, id: &str) -> Result<()> {
        let key = Folder::Sessions.key(id);
        while let Some(record) = self.get(caller, Folder::Sessions, id).await? {
            let deletion = Txn::new().when(Compare::exists(&key)).and_then(Delete::new(&key));
            let Some(response) = self.commit(caller, deletion).await? else { continue };
            self.catch_up(response.header.revision).await;

            // If another user's agent has granted the lease, this is denied (S-17), and that agent revokes it.
            let _ = self.revoke_if_empty(record.lease).await;
            break;
        }
        Ok(())
    }

    /// Revokes the leases that this agent has granted for sessions that have ended, or were never stored.
    pub(super) async fn revoke_unused_leases(&self) -> Result<()> {
        let unused: Vec<_> = {
            let live = self.live.lock();
            let leases = self.session_leases.lock();
            leases
                .iter()
                .filter(|(_, id)| !live.sessions.contains_key(*id))
                .map(|(lease, _)| *lease)
                .collect()
        };

        for lease in unused {
            self.revoke_if_empty(lease).await?;
        }
        Ok(())
    }

    /// Revokes a lease unless it has keys. Records are untrusted, and could name the lease of another application.
    pub(super) async fn revoke_if_empty(&self, lease: i64) -> Result<()> {
        if lease == 0 {
            return Ok(());
        }

        let revoked = match Box::pin(self.client.lease_ttl(lease, true)).await {
            Ok(Some(found)) if !found.keys.is_empty() => return Ok(()),
            Ok(Some(_)) => Box::pin(self.client.lease_revoke(lease)).await.map(drop),
            other => other.map(drop),
        };
        match revoked {
            Err(error) if is_transient(&error) => return Err(error.into()),
            // After any other error, the lease has ended or is someone else's.
            _ => self.session_leases.lock().remove(&lease),
        };
        Ok(())
    }

    async fn get(&self, caller: &Caller, folder: Folder, name: &str) -> Result<Option<KeyValue>> {
        Ok(caller.retry(|| self.client.get(folder.key(name))).await?.kvs.pop())
    }

    /// Grants a lease that is bound to no connection, so that it outlives this agent.
    pub(super) async fn grant(&self, caller: &Caller, ttl: Duration) -> Result<i64> {
        Ok(caller.retry(|| self.client.lease_grant(ttl)).await?.id)
    }

    /// Renews a lease. Returns false if it has expired.
    pub(super) async fn keep_alive(&self, caller: &Caller, lease: i64) -> Result<bool> {
        let renew = || async {
            match self.client.lease_keep_alive_once(lease).await {
                Err(error) if error.kind() == ErrorKind::LeaseNotFound => Ok(false),
                renewed => renewed.map(|_| true),
            }
        };
        caller.retry(renew).await
    }

    /// Returns whether the store confirms that a node has been away since a revision.
    pub(super) async fn has_left(&self, caller: &Caller, node: &str, revision: i64) -> Result<bool> {
        let record = self.get(caller, Folder::Nodes, node).await?;
        Ok(has_left_since(record.as_ref(), revision))
    }
}
