//! The task that writes declarations, and restores them after a loss.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::OptionFuture;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::layout::{Name, Owner};
use crate::backoff::Backoff;
use crate::client::Client;
use crate::error::{Error, ErrorKind, Result};
use crate::outage::{RetryLog, is_loss, is_outage};
use crate::recipes::retry::{is_transient, or_lost};
use crate::session::{BindLeases, Session};

/// Interval at which a name that another service has is checked again.
const TAKEN_INTERVAL: Duration = Duration::from_secs(2);
/// Interval of the log lines about such a name.
const LOG_INTERVAL: Duration = Duration::from_secs(60);
/// Interval at which a declaration that the store has refused is tried again.
const UNDECLARED_INTERVAL: Duration = Duration::from_secs(5 * 60);

/// What this process knows about one of its names.
#[derive(Clone, Debug)]
pub(super) enum Standing {
    /// The store has yet to respond.
    Pending,
    Declared,
    /// The store has refused the declaration, and nobody is known to have the name.
    Undeclared {
        since: Instant,
    },
    /// Another service has the name.
    Taken {
        refusal: Error,
        since: Instant,
        logged: Option<Instant>,
    },
}

#[derive(Debug)]
pub(super) struct Shared {
    pub client: Client,
    pub owner: Owner,
    pub standings: watch::Sender<BTreeMap<Name, Standing>>,
    /// The current session, after the lost ones whose keys it has yet to replace. Those keys keep the names from a service
    /// that has started during the outage.
    pub sessions: Mutex<Vec<Session>>,
}

impl Shared {
    /// Keeps the names declared until the client is closed.
    pub async fn run(self: Arc<Self>) {
        let mut changes = self.standings.subscribe();
        let mut backoff = Backoff::default();
        let mut retry_log = RetryLog::default();
        loop {
            match self.update().await {
                Ok(()) => {}
                Err(error) if error.kind() == ErrorKind::Closed => return,
                Err(error) => {
                    retry_log.failed(&self.owner.service, "names could not be declared", &error);
                    backoff.wait_after(&error).await;
                    continue;
                }
            }
            backoff.reset();
            retry_log.succeeded();

            // After a conflict, the other names wait too. A start that is refused ends meanwhile, so it never holds any.
            if !self.names(|standing| matches!(standing, Standing::Taken { .. })).is_empty() {
                sleep(TAKEN_INTERVAL).await;
                continue;
            }

            let session = self.sessions.lock().last().cloned();
            let has_pending = |standings: &BTreeMap<Name, Standing>| {
                standings.values().any(|standing| matches!(standing, Standing::Pending))
            };
            tokio::select! {
                _ = changes.wait_for(has_pending) => {}
                Some(_) = OptionFuture::from(session.as_ref().map(Session::lost)) => {}
                () = sleep(UNDECLARED_INTERVAL) => {}
            }
        }
    }

    /// Returns the selected names, in the order in which all processes declare them.
    fn names(&self, selects: impl Fn(&Standing) -> bool) -> Vec<Name> {
        let standings = self.standings.borrow();
        standings.iter().filter(|(_, standing)| selects(standing)).map(|(name, _)| name.clone()).collect()
    }

    fn set(&self, names: &[Name], standing: &Standing) {
        self.standings.send_modify(|standings| {
            standings.extend(names.iter().map(|name| (name.clone(), standing.clone())));
        });
    }

    fn live_session(&self) -> Option<Session> {
        self.sessions.lock().last().filter(|session| session.check().is_ok()).cloned()
    }

    /// Declares the names that are due. Fails only with an error that a retry may cure, or if the client is closed.
    async fn update(&self) -> Result<()> {
        let has_session = self.live_session().is_some();
        let due = self.names(|standing| match standing {
            Standing::Declared => !has_session,
            Standing::Undeclared { since } => since.elapsed() >= UNDECLARED_INTERVAL,
            Standing::Pending | Standing::Taken { .. } => false,
        });
        self.set(&due, &Standing::Pending);

        for name in self.names(|standing| matches!(standing, Standing::Taken { .. })) {
            self.check_taken(name).await?;
        }
        self.declare_pending().await?;

        if self.names(|standing| matches!(standing, Standing::Pending)).is_empty() {
            self.end_unused_sessions();
        }
        Ok(())
    }

    /// Makes a name pending if it is free again, and otherwise reports the conflict.
    async fn check_taken(&self, name: Name) -> Result<()> {
        let refusal = self.find_conflict(&name).await?;
        let Some(Standing::Taken { since, mut logged, .. }) = self.standings.borrow().get(&name).cloned()
        else {
            return Ok(());
        };

        let duration = Duration::from_secs(since.elapsed().as_secs());
        let Some(refusal) = refusal else {
            tracing::warn!(name = name.text(), ?duration, "conflict with another service has ended");
            self.set(&[name], &Standing::Pending);
            return Ok(());
        };

        if logged.is_none_or(|at| at.elapsed() >= LOG_INTERVAL) {
            logged = Some(Instant::now());
            tracing::error!(
                error = refusal.as_field(),
                ?duration,
                "conflict with another service, a job or election that has not started yet waits for its end"
            );
        }
        self.set(&[name], &Standing::Taken { refusal, since, logged });
        Ok(())
    }

    /// Declares all pending names at once if the store allows it. Stops at the first conflict.
    async fn declare_pending(&self) -> Result<()> {
        let names = self.names(|standing| matches!(standing, Standing::Pending));
        if names.is_empty() {
            return Ok(());
        }

        let session = match self.session().await {
            Ok(session) => session,
            Err(error) if is_outage(&error) || may_pass(&error) => return Err(error),
            Err(error) => {
                self.give_up(&names, &error);
                return Ok(());
            }
        };
        if names.len() > 1 {
            match self.declare(&names, &session).await {
                // One missing permission or the limit of a transaction fails all names.
                Err(error) if !may_pass(&error) => {}
                result => return result.map(drop),
            }
        }

        // All processes go in the same order, so two of them cannot each get a name that the other one needs.
        for name in names {
            let is_free = match self.declare(std::slice::from_ref(&name), &session).await {
                Err(error) if !may_pass(&error) => self.check_undeclared(name, &error).await?,
                result => result?,
            };
            if !is_free {
                break;
            }
        }
        Ok(())
    }

    /// Declares all names or none. Returns whether they were free.
    async fn declare(&self, names: &[Name], session: &Session) -> Result<bool> {
        let txn = self.owner.transaction(names, Some(session.lease()));
        let response = self.client.commit_idempotent(txn).await.map_err(|error| or_lost(session, error))?;

        let conflicts = self.owner.conflicts(names, &response)?;
        if conflicts.is_empty() {
            self.set(names, &Standing::Declared);
            return Ok(true);
        }
        self.set_taken(conflicts);
        Ok(false)
    }

    /// Returns whether a name that cannot be declared seems free. A user who may only read still sees a conflict.
    async fn check_undeclared(&self, name: Name, why: &Error) -> Result<bool> {
        let Some(refusal) = self.find_conflict(&name).await? else {
            self.give_up(&[name], why);
            return Ok(true);
        };
        self.set_taken(vec![(name, refusal)]);
        Ok(false)
    }

    /// Returns the refusal if another service has the name, and this user may see that.
    async fn find_conflict(&self, name: &Name) -> Result<Option<Error>> {
        let names = std::slice::from_ref(name);
        let response = self.client.commit(self.owner.transaction(names, None)).await;
        match response.and_then(|response| self.owner.conflicts(names, &response)) {
            Ok(mut conflicts) => Ok(conflicts.pop().map(|(_, refusal)| refusal)),
            Err(error) if may_pass(&error) => Err(error),
            Err(_) => Ok(None),
        }
    }

    fn set_taken(&self, conflicts: Vec<(Name, Error)>) {
        self.standings.send_modify(|standings| {
            for (name, refusal) in conflicts {
                let message = format!("{}{}", refusal.message(), self.client.environment_field());
                let refusal = refusal.with_message(message);
                standings.insert(name, Standing::Taken { refusal, since: Instant::now(), logged: None });
            }
        });
    }

    fn give_up(&self, names: &[Name], error: &Error) {
        for name in names {
            tracing::info!(%error, name = name.text(), "name was not declared, so another service could share it");
        }
        self.set(names, &Standing::Undeclared { since: Instant::now() });
    }

    async fn session(&self) -> Result<Session> {
        if let Some(session) = self.live_session() {
            return Ok(session);
        }
        // The session may have been lost since `update` has looked.
        self.set(&self.names(|standing| matches!(standing, Standing::Declared)), &Standing::Pending);

        // Like a registration, a declaration ends about a second after a crash.
        let bind = self.client.connections()?.options.bind_leases != Some(BindLeases::None);
        let session = self.client.session().keep_lease_on_loss().bind(bind).open_or_revoke().await?;
        self.sessions.lock().push(session.clone());
        Ok(session)
    }

    /// Ends the lost sessions, and the current one if it has no keys.
    fn end_unused_sessions(&self) {
        let is_needed = !self.names(|standing| matches!(standing, Standing::Declared)).is_empty();
        let mut sessions = self.sessions.lock();
        let current = sessions.pop_if(|_| is_needed);
        for unused in std::mem::replace(&mut *sessions, Vec::from_iter(current)) {
            // Dropping a live session revokes its lease.
            if unused.check().is_err() {
                unused.abandon_lease();
            }
        }
    }
}

/// Returns whether the error says nothing about the names, so that they stay pending.
fn may_pass(error: &Error) -> bool {
    is_transient(error)
        || is_loss(error)
        || matches!(error.kind(), ErrorKind::ClusterReset | ErrorKind::Closed)
}
