//! Ends the sessions of a node that leaves.

use futures_util::{StreamExt as _, stream};

use super::Store;
use super::layout::Folder;
use super::snapshot::Selection;
use crate::error::Result;

const CONCURRENT_ENDS: usize = 16;

impl Store {
    /// Ends all sessions of this node, also those without `serfHealth`, and releases their locks.
    pub async fn leave(&self) -> Result<()> {
        *self.has_departed.write().await = true;
        let caller = &self.own_caller();
        let all_of = |folder: Folder| Selection { ranges: vec![folder.key("")], ..Selection::default() };

        // The sessions in memory may be behind the store, or not loaded yet.
        let snapshot = self.read(caller, &all_of(Folder::Sessions)).await?;
        let mut ids: Vec<_> = snapshot.records(Folder::Sessions).map(|(id, _)| id.to_owned()).collect();
        ids.retain(|id| snapshot.session(id).is_some_and(|session| session.node == self.local.node));
        drop(snapshot);

        let ends = stream::iter(ids).map(|id| async move { self.end_session(caller, &id).await });
        let results: Vec<_> = ends.buffer_unordered(CONCURRENT_ENDS).collect().await;
        results.into_iter().collect::<Result<()>>()?;

        // A read releases the locks of ended sessions.
        self.read(caller, &all_of(Folder::Locks)).await.map(drop)
    }
}
