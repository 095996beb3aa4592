//! The members that a client uses, and its connections to them.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::Instant;

use super::connections::Connections;
use super::endpoint::{ConfiguredEndpoint, Link, Target};
use super::roster::Roster;
use crate::error::{Error, ErrorKind, Result};
use crate::runtime;

/// Calls that need a new connection within this time share one.
const FRESH_LINK_AGE_MAX: Duration = Duration::from_secs(1);

impl Connections {
    /// Sets the members reported by the cluster. Endpoints given as URLs stay in use, even if no member advertises
    /// them: the client may reach a member under another name.
    pub fn set_members(&self, urls: &[String]) {
        let mut roster = self.roster.lock();
        let mut targets: Vec<_> = urls.iter().map(|url| Target::at(url)).collect();
        targets.retain(|target| self.link_to(target));
        roster.list(targets);
        self.update_pool(&roster);
    }

    /// Prefers the members whose URL passes the filter.
    pub fn prefer(&self, filter: impl Fn(&str) -> bool) {
        let links = self.links.read();
        let preferred = (0..links.len()).filter(|index| filter(&links[*index].target.url));
        self.pool.lock().prefer(preferred.collect());
    }

    /// Sets the members found by DNS for the endpoint with this index.
    pub fn set_found(&self, index: usize, mut targets: Vec<Target>) {
        let mut roster = self.roster.lock();
        targets.retain(|target| self.link_to(target));
        roster.find(index, targets);
        self.update_pool(&roster);
    }

    /// Creates a connection to this member unless there is one. Returns false if its URL is unusable.
    fn link_to(&self, target: &Target) -> bool {
        let _entered = self.handle.enter();
        let mut links = self.links.write();
        if links.iter().any(|link| link.target == *target) {
            return true;
        }

        match self.dialer.link(target) {
            Ok(link) => {
                tracing::info!(url = target.url, "added a member");
                links.push(Arc::new(link));
                self.pool.lock().add();
                true
            }
            Err(error) => {
                tracing::warn!(error = error.as_field(), "ignored an invalid member URL");
                false
            }
        }
    }

    /// Updates the pool to match the roster: enables the members that the roster lists and retires all others.
    pub(super) fn update_pool(&self, roster: &Roster) {
        let links = self.links.read();
        let mut pool = self.pool.lock();
        let is_retired = |link: &Link| !roster.wanted().any(|target| *target == link.target);
        let (retired, wanted): (Vec<_>, Vec<_>) =
            (0..links.len()).partition(|index| is_retired(&links[*index]));

        // Enable the wanted members first, because the pool refuses to retire its last member.
        for index in wanted {
            pool.reinstate(index);
        }
        for index in retired {
            pool.retire(index);
        }
        self.pool_changed.notify_waiters();
    }

    /// Returns whether any endpoint is a DNS name that expands to a list of members.
    pub fn has_names(&self) -> bool {
        self.options.endpoints.iter().any(ConfiguredEndpoint::is_name)
    }

    /// Returns whether the client reaches any member by TCP.
    pub fn uses_tcp(&self) -> bool {
        self.options.sockets.is_none() && self.links.read().iter().any(|link| link.target.is_tcp())
    }

    /// Returns the members that the configured endpoints resolve to.
    pub fn endpoints(&self) -> Vec<String> {
        self.roster.lock().given().map(|target| target.name.clone()).collect()
    }

    /// Publishes the result of a DNS lookup. A failure is ignored if the client already has members to use.
    pub fn looked_up(&self, failure: Option<Error>) {
        let outcome = match failure {
            Some(error) if !self.roster.lock().has_members() => Err(error),
            _ => Ok(()),
        };
        self.last_lookup.send_replace(Some(outcome));
    }

    /// Waits until the DNS names among the endpoints have been looked up, if there are any.
    ///
    /// # Errors
    /// If no member was found, and there is no other endpoint.
    pub async fn names_looked_up(&self) -> Result<()> {
        if !self.has_names() {
            return Ok(());
        }

        let mut last_lookup = self.last_lookup.subscribe();
        let first_outcome = async {
            match last_lookup.wait_for(Option::is_some).await {
                Ok(outcome) => outcome.clone().expect("was waited for"),
                Err(_) => Err(Error::closed("the client")),
            }
        };

        let bound = self.options.request_timeout;
        match runtime::within(&self.handle, async { tokio::time::timeout(bound, first_outcome).await }).await
        {
            Ok(outcome) => outcome,
            // The lookup has timed out, but calls can use the members that are known without it.
            Err(_) if self.roster.lock().has_members() => Ok(()),
            Err(_) => {
                let text = format!("no response from DNS, check the DNS servers request_timeout={bound:?}");
                Err(Error::new(ErrorKind::Unavailable, text).at(&self.endpoints().join(",")))
            }
        }
    }

    /// Returns the `Notify` that triggers a DNS lookup ahead of schedule.
    pub fn lookup_trigger(&self) -> Arc<Notify> {
        self.lookup_trigger.clone()
    }

    /// Returns the next member in round-robin order, other than `avoid` if possible.
    pub fn pick(&self, avoid: Option<usize>) -> (usize, Arc<Link>) {
        let index = self.pool.lock().pick(avoid);
        (index, self.link(index))
    }

    /// Returns a random witness for the member `index`, and no suspect unless all are. Leaves the round robin as it is.
    ///
    /// Five members survive two failures, so they need two witnesses. Each `half` then picks among half of the others.
    pub fn pick_witness(&self, index: usize, half: usize) -> Option<usize> {
        let pool = self.pool.lock();
        let witness_count = if pool.len() >= 5 { 2 } else { 1 };
        let others = pool.in_use().into_iter().filter(|other| *other != index).enumerate();
        let candidates =
            others.filter(|(position, _)| position % witness_count == half).map(|(_, other)| other);
        candidates.min_by_key(|other| (pool.verdict(*other), rand::random::<u32>()))
    }

    /// Returns the number of members in use, including suspects.
    pub fn member_count(&self) -> usize {
        self.pool.lock().len()
    }

    pub fn link(&self, index: usize) -> Arc<Link> {
        self.links.read()[index].clone()
    }

    /// Returns a new connection to a member, which closes when it is dropped. A firewall can silently forget all open
    /// connections, and a ping detects that too late for a lease (S-2b).
    pub fn fresh_link(&self, index: usize) -> Arc<Link> {
        let usual = self.link(index);
        let mut fresh_links = self.fresh_links.lock();
        if let Some((link, created)) = fresh_links.get(&index)
            && created.elapsed() < FRESH_LINK_AGE_MAX
            && let Some(link) = link.upgrade()
        {
            return link;
        }

        let _entered = self.handle.enter();
        let link = self.dialer.link(&usual.target).map_or(usual, Arc::new);
        fresh_links.insert(index, (Arc::downgrade(&link), Instant::now()));
        link
    }

    /// Returns the index of the member at this endpoint.
    pub fn index_of(&self, endpoint: &str) -> Result<usize> {
        let url = super::endpoint::normalize(endpoint, self.options.tls.is_some())?;
        let index = self.links.read().iter().position(|link| *link.name == *url);
        index.ok_or_else(|| Error::invalid(format!("not an endpoint of this client endpoint={endpoint:?}")))
    }
}
