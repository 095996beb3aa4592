//! Access to the current engine, which a snapshot may replace.

use std::sync::Arc;

use arc_swap::ArcSwap;
use bytes::Bytes;
use folkmoot_core::env::{Engine, EngineError, EngineUsage, Family, ScanStep, WriteBatch};

use super::Database;

/// Holds the current engine. Each call completes on the engine that was current when it began, so a scan never mixes
/// rows from two engines.
///
/// Two calls may run on different engines; a caller that needs one engine for several calls uses [`Self::current`].
/// Only the thread that swaps engines may write, so that nothing is written to a replaced engine.
pub struct EngineSlot {
    current: ArcSwap<Arc<dyn Database>>,
}

impl EngineSlot {
    /// Creates a slot with its first engine.
    pub fn new(engine: Arc<dyn Database>) -> Self {
        Self { current: ArcSwap::from_pointee(engine) }
    }

    /// Returns the current engine, for views, checkpoints and compaction. The engine stays open while the `Arc` is
    /// held, and its directory must not be removed until the `Arc` is dropped.
    pub fn current(&self) -> Arc<dyn Database> {
        Arc::clone(&self.current.load())
    }

    /// Replaces the engine and returns the old one. In-flight calls may still be using it; it is closed when its last
    /// reference is dropped.
    #[must_use = "the directory may be removed only after the last reference is dropped"]
    pub fn swap(&self, engine: Arc<dyn Database>) -> Arc<dyn Database> {
        Arc::unwrap_or_clone(self.current.swap(Arc::new(engine)))
    }
}

impl Engine for EngineSlot {
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        self.current.load().get(family, key)
    }

    fn scan(
        &self,
        family: Family,
        from: &[u8],
        to: Option<&[u8]>,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> ScanStep,
    ) -> Result<(), EngineError> {
        self.current().scan(family, from, to, visit)
    }

    fn write(&self, batch: &WriteBatch) -> Result<(), EngineError> {
        self.current().write(batch)
    }

    fn flush(&self) -> Result<(), EngineError> {
        self.current().flush()
    }

    fn usage(&self) -> EngineUsage {
        self.current().usage()
    }

    fn split_points(&self, family: Family) -> Vec<Vec<u8>> {
        self.current().split_points(family)
    }

    fn run_tasks(&self, count: usize, task: &(dyn Fn(usize) + Sync)) {
        self.current().run_tasks(count, task);
    }
}

#[cfg(test)]
mod tests;
