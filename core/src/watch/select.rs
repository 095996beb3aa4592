//! Selects the events for a watcher and reads their values, up to a number of bytes.

use std::sync::Arc;

use super::frame::{EventSet, SelectedEvent};
use super::hub::Hub;
use super::watchers::Variant;
use crate::error::{Error, Failure, Fatal};
use crate::event::Event;
use crate::types::{KeyValue, Revision};

/// Events of whole revisions, or a part of one revision.
#[derive(Clone)]
pub(super) struct Selection {
    /// The events; `None` if no event passed the filters.
    pub set: Option<Arc<EventSet>>,
    /// Position at which the selection must continue. Its `sub` is 0 if the events are whole revisions.
    pub rest: Option<Revision>,
    /// Memory of the selected events.
    pub bytes: usize,
}

/// Reason why events could not be selected.
pub(super) enum SelectError {
    /// A snapshot or a compaction is changing the history, and the hub has not been notified yet.
    Busy,
    /// The member must stop.
    Fatal(Fatal),
}

impl Hub {
    /// Returns the size of the next piece. Pieces are smaller while the outboxes are full, because every stream with an
    /// empty outbox may still queue one.
    pub(super) fn piece_bytes(&self) -> usize {
        self.config.piece_bytes.div_ceil(if self.streams.are_full() { 32 } else { 1 })
    }

    /// Selects the events that pass a watcher's filters, until they have `bytes_max` bytes.
    pub(super) fn select<'a>(
        &self,
        events: impl Iterator<Item = &'a Event>,
        variant: Variant,
        bytes_max: usize,
    ) -> Result<Selection, SelectError> {
        let mut picks: Vec<SelectedEvent> = Vec::with_capacity(1);
        let mut bytes = 0;
        let mut rest = None;
        for event in events.filter(|event| variant.wants(event)) {
            if bytes > bytes_max {
                let main = event.kv.mod_revision;
                let whole = picks.partition_point(|pick| pick.event.kv.mod_revision < main);
                if whole > 0 {
                    bytes -= picks.drain(whole..).map(|pick| pick.size_bytes()).sum::<usize>();
                }
                rest = Some(Revision { main, sub: if whole > 0 { 0 } else { event.sub } });
                break;
            }
            #[cfg(test)]
            self.steps.update(|steps| steps + 1);
            let mut kv = event.kv.clone();
            if event.omitted_bytes > 0 {
                kv.value = match self.history.value(event) {
                    Ok(Some(value)) => value,
                    Ok(None) => continue,
                    Err(Failure::Request(_)) => return Err(SelectError::Busy),
                    Err(Failure::Fatal(fatal)) => return Err(SelectError::Fatal(fatal)),
                };
            }
            let prev = if variant.prev_kv { self.superseded(event)?.map(Box::new) } else { None };
            let pick = SelectedEvent { event: Event { kv, omitted_bytes: 0, prev: None, ..*event }, prev };
            bytes += pick.size_bytes();
            picks.push(pick);
        }
        Ok(Selection { set: (!picks.is_empty()).then(|| Arc::new(EventSet::new(picks))), rest, bytes })
    }

    /// Returns the key as it was before the event. `None` if the key did not exist, or if that
    /// revision can no longer be read.
    fn superseded(&self, event: &Event) -> Result<Option<KeyValue>, SelectError> {
        let Some(prev) = &event.prev else { return Ok(None) };
        // etcd reads the key at the revision before the event, which may be compacted.
        if event.kv.mod_revision - 1 < self.compact_revision {
            return Ok(None);
        }
        // Ignore a previous version that the same command wrote, because it was never visible at any revision.
        if let Some(value) = &prev.value
            && prev.revision.main < event.kv.mod_revision
        {
            return Ok(Some(KeyValue {
                key: event.kv.key.clone(),
                value: value.clone(),
                create_revision: prev.create_revision,
                mod_revision: prev.revision.main,
                version: prev.version,
                lease: prev.lease,
            }));
        }
        match self.history.prev_kv(event) {
            Ok(prev) => Ok(prev),
            Err(Failure::Request(Error::Timeout)) => Err(SelectError::Busy),
            Err(Failure::Request(_)) => Ok(None),
            Err(Failure::Fatal(fatal)) => Err(SelectError::Fatal(fatal)),
        }
    }
}
