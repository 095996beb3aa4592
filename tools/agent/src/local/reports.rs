//! Reports the state of local instances that their records do not show.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout_at};

use super::{LocalServices, content};
use crate::config::Config;
use crate::definition::{CheckKind, Definition};
use crate::metrics::UNPUBLISHED_SERVICES;

/// Limit of the reason for maintenance, and of a note for which [`Notes`] has no room.
pub(super) const SHORT_NOTE_BYTES: usize = 512;
const COMPARE_EVERY: Duration = Duration::from_secs(5);

/// Cuts a note to a limit, and marks the cut.
pub(super) fn shortened(note: &str, bytes_max: usize) -> String {
    if note.len() <= bytes_max {
        return note.into();
    }
    let end = (0..=bytes_max).rfind(|at| note.is_char_boundary(*at)).unwrap_or(0);
    format!("{} ... (captured {end} of {} bytes)", &note[..end], note.len())
}

/// The output of a TTL check.
#[derive(Clone, Default)]
pub struct Note {
    text: String,
    _room: Option<Arc<OwnedSemaphorePermit>>,
}

/// Bounds the memory of long notes.
pub(super) struct Notes {
    bytes_max: usize,
    /// One permit for each byte beyond [`SHORT_NOTE_BYTES`].
    room: Arc<Semaphore>,
}

impl Notes {
    pub fn new(config: &Config) -> Self {
        let room = Arc::new(Semaphore::new(config.budget().definition_bytes));
        Self { bytes_max: config.check_max_output_bytes, room }
    }

    pub fn replace(&self, note: &mut Note, text: &str) {
        // The old note gives its room back first.
        *note = Note::default();
        let extra_bytes = text.len().min(self.bytes_max).saturating_sub(SHORT_NOTE_BYTES);
        let room = self.room.clone().try_acquire_many_owned(extra_bytes as u32).ok();
        let bytes_max = if room.is_some() { self.bytes_max } else { SHORT_NOTE_BYTES };
        *note = Note { text: shortened(text, bytes_max), _room: room.map(Arc::new) };
    }
}

impl LocalServices {
    /// Returns the exported name of the namespace that receives the registrations.
    pub fn datacenter(&self) -> &str {
        &self.namespace.name
    }

    pub fn definition(&self, id: &str) -> Option<Arc<Definition>> {
        self.table.lock().get(id).map(|local| local.definition.clone())
    }

    /// Returns Consul's `Output` of a TTL check. The response to a probe is never published.
    pub fn output(&self, check: &str) -> Option<String> {
        let mut table = self.table.lock();
        let (local, at, run) = table.check(check).ok()?;
        let CheckKind::Ttl(ttl) = local.definition.checks[at].kind else { return None };

        Some(match run.note.text.as_str() {
            note if run.last_heartbeat.elapsed() < ttl => note.into(),
            "" => "TTL expired".into(),
            note => format!("TTL expired (last output before timeout follows): {note}"),
        })
    }

    /// Counts and logs the instances whose record stays missing or old. The store can refuse a write for which no
    /// request waits: that of a file, of a check, or of a registration during an outage. Runs for the life of the agent.
    pub async fn report_unpublished(self: Arc<Self>) {
        let mut last_round = BTreeSet::new();
        let mut reported = BTreeSet::new();
        loop {
            tokio::time::sleep(COMPARE_EVERY).await;
            let mut behind = BTreeSet::new();
            let deadline = Instant::now() + COMPARE_EVERY;
            for id in self.ids() {
                if !self.is_published(&id, deadline).await {
                    behind.insert(id);
                }
                tokio::task::consume_budget().await;
            }

            // One round alone also finds the writes that are in progress.
            let lasting = &behind & &last_round;
            if let Some(id) = lasting.difference(&reported).next() {
                let instances = lasting.len();
                tracing::warn!(
                    id,
                    instances,
                    "instance is not served as registered, check the store and its quotas"
                );
            } else if lasting.is_empty() && !reported.is_empty() {
                tracing::info!("all instances are served as registered again");
            }

            UNPUBLISHED_SERVICES.add(lasting.len() as u64);
            UNPUBLISHED_SERVICES.subtract(reported.len() as u64);
            reported = lasting;
            last_round = behind;
        }
    }

    /// Returns whether the view shows an instance as it is registered. One that was deregistered meanwhile counts as
    /// published. On demand, the view may lack the service, so the group must confirm its write before `deadline`.
    async fn is_published(&self, id: &str, deadline: Instant) -> bool {
        let Some(wanted) = self.instance(id) else { return true };
        if self.namespace.demand.is_some()
            && let Some(group) = &self.group
        {
            // During an outage, unanswered requests must not pile up in the group.
            return Instant::now() < deadline
                && matches!(
                    timeout_at(deadline, group.confirm(&wanted.service, &wanted.id)).await,
                    Ok(Ok(()))
                );
        }

        let view = self.namespace.view.borrow();
        view.registered(&wanted.service, &wanted.id).is_some_and(|shown| content(shown) == content(&wanted))
    }
}
