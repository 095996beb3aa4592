//! Finds the first configuration of a process (CF-4, CF-6, CF-22).

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use serde::de::DeserializeOwned;
use tokio::time::timeout;

use crate::error::{Error, ErrorKind, Result};
use crate::recipes::config::rules::{self, Choice, ReleaseState};
use crate::recipes::config::subscribing::decide::fallbacks::{Fallback, Fleet};
use crate::recipes::config::subscribing::decide::loaded::Loaded;
use crate::recipes::config::subscribing::decide::task::{Candidate, ConfigTask, Earlier};
use crate::recipes::config::subscribing::events::Source;
use crate::recipes::config::subscribing::read::feed::{Feed, Received};
use crate::recipes::config::subscribing::report::reporter::Reporter;

/// The state with which a reader begins.
pub(crate) struct Start<T> {
    pub feed: Feed,
    /// `None` for a reader that does not report. It may already have claimed a slot.
    pub reporter: Option<Reporter>,
    /// `None` if the store has not responded.
    pub received: Option<Received>,
    pub first: First<T>,
}

/// The first configuration of a process.
pub(crate) struct First<T> {
    pub candidate: Candidate<T>,
    /// Whether it is known to work, and so takes no slot in a batch.
    pub is_routine: bool,
    /// The values to try if it fails. They are read in advance, because the store may be away by then.
    pub earlier: VecDeque<Earlier>,
}

impl<T: DeserializeOwned + Send + Sync + 'static> ConfigTask<T> {
    fn feed(&self) -> Feed {
        Feed::new(self.client.clone(), self.namespaces.clone(), self.identity.clone(), self.debounce)
    }

    /// Returns the start of a forked child, with the configuration of its parent.
    pub fn resume(&self, loaded: Arc<Loaded<T>>) -> Start<T> {
        let is_routine = loaded.source != Source::Live;
        let mut feed = self.feed();
        feed.remember(&loaded.layers, self.client.cluster_id(), loaded.revision);
        let first =
            First { candidate: Candidate::new(loaded, Vec::new()), is_routine, earlier: VecDeque::new() };
        Start { feed, reporter: Reporter::new(self), received: None, first }
    }

    /// Connects to the store, and finds the first configuration.
    pub async fn start(&self, initial_timeout: Duration) -> Result<Start<T>> {
        let mut feed = self.feed();
        let mut reporter = Reporter::new(self);
        let endpoints = self.client.connections()?.endpoints().join(",");
        let connected = timeout(initial_timeout, feed.connect()).await.unwrap_or_else(|_| {
            let text = format!("no response from the store initial_timeout={initial_timeout:?}");
            Err(Error::new(ErrorKind::Unavailable, text).at(&endpoints))
        });
        if let Some(cached) = self.cached() {
            feed.remember(&cached.layers, cached.cluster_id, cached.revision);
            Box::pin(feed.compare_history(&cached.layers, cached.revision)).await;
        }
        let connected = connected.and_then(|()| feed.received());

        let first = match &connected {
            Ok(newest) => Box::pin(self.choose(newest, reporter.as_mut(), initial_timeout)).await?,
            Err(error) => self.without_store(error).await.ok_or_else(|| error.clone())?,
        };
        if !self.confirms_manually {
            self.store(&first.candidate);
        }
        Ok(Start { feed, reporter, received: connected.ok(), first })
    }

    /// Returns the cached configuration, unless the store has refused the client.
    async fn without_store(&self, error: &Error) -> Option<First<T>> {
        if !error.is_temporary()
            && !matches!(error.kind(), ErrorKind::ClusterReset | ErrorKind::InvalidConfig)
        {
            return None;
        }
        let candidate = self.load_earlier(self.cached()?.into()).await?;
        (self.notice)(&format!("using the cached configuration: {error}"));
        Some(First { candidate, is_routine: true, earlier: VecDeque::new() })
    }

    /// Returns the first valid configuration in the order of the rules, or else the error of the newest one.
    async fn choose(
        &self,
        newest: &Received,
        reporter: Option<&mut Reporter>,
        time_limit: Duration,
    ) -> Result<First<T>> {
        let live = self.load(newest, None).await.map_err(|reason| reason.for_process());
        let cached = self.cached();
        let has_cache = cached.is_some();
        let has_passed_here =
            cached.as_ref().is_some_and(|cached| cached.has_passed_check && cached.layers == newest.layers);
        let mut cache = cached.filter(|cached| cached.layers != newest.layers).map(Earlier::from);

        let id = self.identity.as_ref().map_or("", |identity| &identity.id);
        let mut start = rules::Start {
            state: newest.state(),
            has_passed: has_passed_here
                || newest.statuses.latest().is_some_and(|latest| latest.findings.has_passed(id)),
            has_other_cache: cache.is_some(),
            is_running: false,
        };

        // A job gets one try, and a reader that confirms nothing cannot fail later.
        let has_failed = start.state == ReleaseState::Failed;
        let may_need_stable = has_failed || (!self.is_once && (self.confirms_manually || live.is_err()));
        let mut stable = if may_need_stable { self.fallback(newest, Fallback::Stable).await } else { None };
        // Equal values get only one try.
        stable.take_if(|stable| cache.as_ref().is_some_and(|cache| cache.layers == stable.layers));

        let mut running = None;
        let order: &[Choice] = if self.begins_with_cache && has_cache {
            // The application is still running with the cached values, and gets others only in its batch.
            if cache.is_some() { &[Choice::Cache, Choice::Stable] } else { &[Choice::Newest, Choice::Stable] }
        } else {
            let is_batch_full = match reporter.filter(|_| live.is_ok() && !has_failed && start.needs_slot()) {
                // If the reports are unreadable, a needless restart is the smaller harm.
                Some(reporter) => {
                    !matches!(timeout(time_limit, reporter.claim_slot(newest)).await, Ok(Ok(true)))
                }
                None => false,
            };
            if has_failed || is_batch_full {
                let fleet = self.fleet(newest).await;
                start.is_running = fleet == Fleet::Newest;
                running = self.running(newest, fleet, cache.as_ref()).await;
                let is_running = |cache: &mut Earlier| {
                    running.as_ref().is_some_and(|running| running.layers == cache.layers)
                };
                running = cache.take_if(is_running).or(running);
            }
            start.order(is_batch_full)
        };

        let earlier = order.iter().filter_map(|choice| match choice {
            // The previous release is read only if it's needed, or else each start would read the history.
            Choice::Newest | Choice::Previous => None,
            Choice::Running => running.take(),
            Choice::Stable => stable.take(),
            Choice::Cache => cache.take(),
        });
        let mut earlier: VecDeque<_> = earlier.collect();

        let mut first = None;
        if order[0] != Choice::Newest || live.is_err() {
            first = self.next_earlier(&mut earlier).await;
        }
        if first.is_none() && live.is_err() {
            first = self.previous(newest).await;
        }
        let Some(candidate) = first else {
            return Ok(First {
                candidate: live?,
                is_routine: start.is_running || !start.needs_slot(),
                earlier,
            });
        };

        let reason = match (&live, newest.stop_reason()) {
            (Err(error), _) => error.to_string(),
            (Ok(_), Some(reason)) => reason,
            (Ok(_), None) => "the newest release waits for this reader's batch".to_owned(),
        };
        (self.notice)(&format!("using {}: {reason}", candidate.describe()));
        Ok(First { candidate, is_routine: true, earlier })
    }

    /// Returns the stable release before the stable one, if that is valid. A job gets only one try.
    pub async fn previous(&self, newest: &Received) -> Option<Candidate<T>> {
        if self.is_once {
            return None;
        }
        self.load_earlier(self.fallback(newest, Fallback::Previous).await?).await
    }

    /// Returns the earlier release that the other readers run, or that this instance ran if it's the only one.
    async fn running(&self, newest: &Received, fleet: Fleet, cache: Option<&Earlier>) -> Option<Earlier> {
        let status = newest.in_doubt()?;
        let release = match fleet {
            Fleet::Earlier(release) => release,
            Fleet::Absent => {
                let index = self.namespaces.iter().position(|name| *name == status.namespace)?;
                *cache?
                    .releases
                    .get(index)
                    .filter(|cached| status.fallback.is_some_and(|stable| **cached > stable))?
            }
            Fleet::Newest | Fleet::Mixed => return None,
        };
        if Some(release) == status.fallback {
            return None;
        }
        self.fallback(newest, Fallback::Running(release)).await
    }
}
