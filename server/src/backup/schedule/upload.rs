//! Writes objects and marks to the destination.

use std::fs::File;
use std::io;

use crate::backup::catalogue::BEHIND_PREFIX;
use crate::backup::{Cluster, History, Object, Repository, Result};

/// An object in an unlinked file.
pub(super) struct Spooled(pub Object, pub File);

impl Repository {
    pub(super) fn check_exists(&self, path: &str) -> Result<()> {
        self.destination
            .check_exists(path)
            .map_err(|error| self.failed("find the last full backup", path, error))
    }

    /// Writes the empty objects that identify the cluster, unless the history has them.
    pub(super) fn mark(&self, history: &mut History, marks: &[u64], cluster: Cluster) -> Result<()> {
        let put = |path: String| {
            self.destination
                .put(&path, &mut io::empty(), 0)
                .map_err(|error| self.failed("upload a backup", &path, error))
        };

        // This comes first, because a later leader continues any history that has a mark.
        if let Some(revision) = history.behind
            && history.marks.is_empty()
        {
            put(history.path(format!("{BEHIND_PREFIX}{revision}")))?;
        }
        for &mark in marks {
            if history.marks.insert(mark) {
                put(history.mark_path(mark))?;
            }
        }
        if history.cluster.as_ref().is_none_or(|known| known.members != cluster.members) {
            put(history.path(cluster.name()))?;
            history.cluster = Some(cluster);
        }
        Ok(())
    }

    /// Uploads an object. A full backup is read back, and deleted if it is unusable, so that no restore selects it.
    pub(super) fn upload(&self, history: &History, Spooled(object, mut file): Spooled) -> Result<Object> {
        let path = history.path(object);
        self.destination
            .put(&path, &mut file, object.bytes)
            .map_err(|error| self.failed("upload a backup", &path, error))?;
        drop(file);

        if object.is_full()
            && let Err(error) = self.verify(history, &object, &drop)
        {
            if !error.is_outage {
                // The caller receives the error of the verification, even if this fails too.
                let _ = self.destination.delete(&path);
            }
            return Err(error);
        }
        Ok(object)
    }
}
