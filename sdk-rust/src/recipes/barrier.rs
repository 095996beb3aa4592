//! Barriers and double barriers, with the keys of Go's `recipes` package.

use std::time::Duration;

use tokio::task::JoinHandle;

use super::acquire::{AcquireOptions, in_private_session, in_time};
use super::claim::{Claim, ClaimInfo, Kind};
use super::fence::FencingToken;
use super::keys::{check_name, key_of, prefix};
use super::membership::disagreement;
use super::retry::{commit_with_retry, through_outages, through_refusals};
use super::waiter::Waiter;
use crate::client::Client;
use crate::error::{Error, ErrorKind, Result};
use crate::kv::{Compare, Delete, Get, Is, KeyValue, Keys, Put, Txn};
use crate::outage::Acceptance;
use crate::runtime;
use crate::session::Session;
use crate::view::PrefixView;

impl Client {
    /// Closes the barrier, which is the key `name`. Returns false if it was closed already.
    ///
    /// The key has no lease, so a crash of this process does not open the barrier.
    ///
    /// # Cancel safety
    /// If the future is dropped, the change may or may not be applied.
    pub async fn hold_barrier(&self, name: &str) -> Result<bool> {
        check_name(name)?;
        Ok(self.txn().when(Compare::absent(name)).put(name, "").commit().await?.succeeded)
    }

    /// Opens the barrier. Returns false if it was open already.
    ///
    /// # Errors
    /// [`Conflict`](ErrorKind::Conflict) if the key has a value or a lease. It is then no barrier, and is kept.
    ///
    /// # Cancel safety
    /// If the future is dropped, the change may or may not be applied.
    pub async fn release_barrier(&self, name: &str) -> Result<bool> {
        check_name(name)?;
        let response = self.commit(delete_marker(name).or_else(Get::new(name).keys_only())).await?;
        // The key is read only if it was not deleted. If it exists then, it is not a barrier.
        match response.get(0).and_then(|range| range.first()) {
            Some(kv) => Err(foreign_key(kv)),
            None => Ok(response.succeeded),
        }
    }

    /// Waits until the barrier is open, also through outages. Fails with
    /// [`DeadlineExceeded`](ErrorKind::DeadlineExceeded) after `timeout`.
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    pub async fn wait_barrier(&self, name: &str, timeout: Option<Duration>) -> Result<()> {
        check_name(name)?;
        let wait = async {
            let mut view = through_outages(|| PrefixView::of_keys(self, Keys::one(name))).await?;
            // The barrier is closed while its key exists.
            while view.get(name.as_bytes()).is_some() {
                view.next().await?;
            }
            Ok(())
        };
        runtime::within(&self.connections()?.handle, in_time(timeout, "barrier not released", wait)).await
    }

    /// Waits until `count` participants have entered, runs `work`, and waits until all have left or died.
    ///
    /// # Errors
    /// [`FailedPrecondition`](ErrorKind::FailedPrecondition) if the barrier is full, or others state another `count`;
    /// [`Conflict`](ErrorKind::Conflict) if its keys hold other data;
    /// [`NotHeld`](ErrorKind::NotHeld) or [`SessionLost`](ErrorKind::SessionLost) after a loss, which drops `work`.
    ///
    /// # Cancel safety
    /// Dropping the future leaves the barrier in the background.
    pub async fn double_barrier<F: Future>(
        &self,
        name: &str,
        count: u32,
        work: impl FnOnce(FencingToken) -> F,
    ) -> Result<F::Output> {
        self.double_barrier_with(name, count, AcquireOptions::default(), work).await
    }

    /// As [`Client::double_barrier`], with a TTL, and a timeout for each of the two waits.
    pub async fn double_barrier_with<F: Future>(
        &self,
        name: &str,
        count: u32,
        options: AcquireOptions,
        work: impl FnOnce(FencingToken) -> F,
    ) -> Result<F::Output> {
        let place = self.enter_barrier(name, count, options).await?;
        let done = tokio::select! {
            biased;
            why = place.lost() => return Err(why),
            done = work(place.token()) => done,
        };
        place.finish(None).await.map(|()| done)
    }

    /// Enters a double barrier, for language bindings.
    #[cfg_attr(feature = "unstable", visibility::make(pub))]
    pub(crate) async fn enter_barrier(
        &self,
        name: &str,
        count: u32,
        options: AcquireOptions,
    ) -> Result<Claim> {
        if count == 0 {
            return Err(Error::invalid("count must be at least 1 count=0"));
        }

        let timeout = options.timeout;
        // A loss causes no further attempt: the others may have counted this participant, and gone on.
        let attempt = |session: Session| async move {
            let cleanup = Cleanup(Some((session.clone(), name.to_owned())));
            let entered = match session.unless_lost(enter(&session, name, count)).await {
                Ok((waiter, opened)) => {
                    let kind = Kind::Participant { opened, cleanup, timeout };
                    Ok(Claim::new(waiter, kind, ClaimInfo::default()))
                }
                Err(error) => {
                    cleanup.run().await;
                    Err(error)
                }
            };
            // Wrapped in `Ok`, so that `in_private_session` does not retry an error.
            Ok(entered)
        };

        let open = self.session_with_ttl(options.ttl);
        in_private_session(open, name, &Acceptance::default(), timeout, "barrier not complete", attempt)
            .await?
    }
}

/// Deletes `key` only if a barrier can have written it: without a value and without a lease.
fn delete_marker(key: &str) -> Txn {
    Txn::new()
        .when(Compare::value(key, Is::Equal, ""))
        .when(Compare::lease(key, Is::Equal, 0))
        .and_then(Delete::new(key))
}

fn foreign_key(kv: &KeyValue) -> Error {
    let text = "key does not belong to a barrier, delete it or choose another name";
    Error::new(ErrorKind::Conflict, format!("{text} key={:?}", kv.key_text()))
}

/// Ends the session of a participant, and deletes `<name>/ready` after the last one. It also runs when it is dropped.
///
/// That key has no lease, because it must separate the rounds for as long as any participant remains.
#[derive(Debug)]
pub(super) struct Cleanup(Option<(Session, String)>);

impl Cleanup {
    pub async fn run(mut self) {
        if let Some(task) = self.start() {
            let outcome = task.await;
            tracing::debug!(?outcome, "left the barrier");
        }
    }

    /// Spawns a task that revokes the participant's lease, and then deletes `<name>/ready` if no participant is left.
    /// Returns `None` if it has started already, or in a forked child.
    fn start(&mut self) -> Option<JoinHandle<Result<()>>> {
        let (session, name) = self.0.take()?;
        if session.connections().is_forked() {
            return None;
        }

        let handle = session.connections().handle.clone();
        let task = handle.spawn(async move {
            // Revoke the lease directly, because `Session::close` would not wait if another task is closing it.
            let client = session.client().clone();
            session.clone().detach();
            client.lease_revoke(session.lease()).await.inspect_err(|_| session.abandon_lease())?;

            let is_empty = Compare::absent(Keys::prefix(format!("{name}/waiters/")));
            client.commit_idempotent(delete_marker(&format!("{name}/ready")).when(is_empty)).await.map(drop)
        });
        Some(task)
    }
}

impl Drop for Cleanup {
    fn drop(&mut self) {
        self.start();
    }
}

/// Puts the key of this participant, and waits until `count` have entered. The last one puts `<name>/ready`. Returns
/// this participant, and the revision at which all were present.
async fn enter(session: &Session, name: &str, count: u32) -> Result<(Waiter, i64)> {
    let folder = format!("{name}/waiters");
    let ready = format!("{name}/ready");
    let value = count.to_string();
    let key = key_of(&folder, session.lease());

    // The view starts before the put, so that it passes through every state after it.
    let mut view = through_outages(|| PrefixView::open(session.client(), prefix(name))).await?;
    let put =
        Txn::new().when(Compare::absent(key.clone())).and_then(Put::new(&key, &value).lease(session.lease()));
    commit_with_retry(session, &put).await?;

    let waiter = loop {
        match view.get(&key) {
            Some(own_key) => break Waiter::of(session, name, own_key),
            None => view.next().await?,
        };
    };

    // The check follows the put, because `ready` is overwritten below only if it has not changed since then.
    // A barrier's own `ready` is empty and has no lease, and each participant's key has one. Other keys are foreign.
    let foreign_ready = view.get(ready.as_bytes()).filter(|kv| kv.lease != 0 || !kv.value.is_empty());
    let foreign = foreign_ready.or_else(|| view.below(prefix(&folder)).find(|kv| kv.lease == 0));
    if let Some(kv) = foreign {
        return Err(foreign_key(kv));
    }

    // The revision at which the barrier last opened. Only one after this participant's key counts for its round.
    let opened = |view: &PrefixView| view.get(ready.as_bytes()).map_or(0, |kv| kv.mod_revision);
    if opened(&view) < waiter.created {
        let earlier_count = count_earlier(&view, &waiter, count, opened(&view))?;
        let is_last = earlier_count + 1 == count as usize;
        if is_last {
            let is_not_open = Compare::mod_revision(&*ready, Is::Less, waiter.created);
            let open_once = Txn::new().when(waiter.fence()).when(is_not_open);
            waiter.commit(&open_once.and_then(Put::new(&ready, ""))).await?;
        }
    }

    while opened(&view) < waiter.created {
        if view.get(&key).is_none() {
            return Err(waiter.missing_key());
        }
        view.next().await?;
    }
    Ok((waiter, opened(&view)))
}

/// Returns the number of participants that have entered before `waiter`. `opened` is the revision at which the barrier
/// last opened, or 0.
///
/// Fails if the oldest participant states another `count`, or if the barrier has no place for `waiter`.
fn count_earlier(view: &PrefixView, waiter: &Waiter, count: u32, opened: i64) -> Result<usize> {
    let name = &waiter.name;
    let value = count.to_string();
    let participants = || view.below(format!("{name}/waiters/"));

    // Go's participants state no count.
    let oldest_stating = participants().filter(|kv| !kv.value.is_empty()).min_by_key(|kv| kv.create_revision);
    if let Some(other) = oldest_stating
        && other.value != value
    {
        return Err(disagreement("count", name, &value, other));
    }

    let agreeing = participants().filter(|kv| kv.value.is_empty() || kv.value == value);
    let earlier: Vec<_> =
        agreeing.map(|kv| kv.create_revision).filter(|created| *created < waiter.created).collect();
    let previous_round_remains = earlier.iter().any(|created| *created < opened);
    if earlier.len() >= count as usize || previous_round_remains {
        let text = format!("barrier is full until all participants have left name={name:?} count={count}");
        return Err(Error::new(ErrorKind::FailedPrecondition, text));
    }
    Ok(earlier.len())
}

/// Leaves, and waits for all that had entered at the revision `opened`. Newer keys belong to the next round.
pub(super) async fn leave(waiter: &Waiter, opened: i64) -> Result<()> {
    let Waiter { session, name, .. } = waiter;
    let had_key = waiter.leave().await?;
    if !had_key {
        return Err(waiter.missing_key());
    }

    let wait = async {
        let open = || through_outages(|| PrefixView::open(session.client(), format!("{name}/waiters/")));
        let mut view = through_refusals(session, name, open).await?;
        while view.values().any(|kv| kv.create_revision < opened) {
            view.next().await?;
        }
        Ok(())
    };
    session.unless_lost(wait).await
}
