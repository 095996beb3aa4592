//! Replays a history without its keys: to find all that a restore would refuse, and to learn its latest users.

use std::collections::BTreeSet;

use folkmoot_core::apply::meta::Applied;
use folkmoot_core::auth::{self, Auth};
use folkmoot_core::cluster::rows::restored_entry_format;
use folkmoot_core::env::{MemoryEngine, WriteBatch};

use super::catalogue::Point;
use super::loader::Loader;
use super::{BackupError, History, Object, Repository, Result, Target};

/// The leases, users and position after an object.
struct State {
    object: Object,
    tables: MemoryEngine,
    applied: Applied,
}

/// Takes the objects of one history through the steps of a restore.
pub struct Replay<'a> {
    repository: &'a Repository,
    history: &'a History,
    state: Option<State>,
    /// States that no restore reaches. That was reported with an earlier object, or is a gap.
    unreachable: BTreeSet<Point>,
}

impl<'a> Replay<'a> {
    /// Starts before the first object.
    pub fn new(repository: &'a Repository, history: &'a History) -> Self {
        Self { repository, history, state: None, unreachable: BTreeSet::new() }
    }

    /// Reads an object, and applies it to the state before it. `progress` receives the size of each piece. In the order
    /// of the history, each object is usually read once.
    ///
    /// # Errors
    /// The destination fails, no key fits, or a restore would refuse the object.
    pub fn verify(&mut self, object: &Object, progress: &dyn Fn(u64)) -> Result<()> {
        if let Some(start) = object.start
            && !self.reach(start.base)
        {
            self.unreachable.insert(object.point);
            return self.repository.verify(self.history, object, progress);
        }

        let result = self.apply(object, progress);
        match result {
            Ok(()) => self.unreachable.remove(&object.point),
            Err(_) => self.unreachable.insert(object.point),
        };
        result
    }

    /// Moves to a state, as after the files of a deposed leader. Returns whether that was possible.
    fn reach(&mut self, point: Point) -> bool {
        if self.state.as_ref().is_some_and(|state| state.object.point == point) {
            return true;
        }
        let chain =
            self.history.chain_to(point, Target::Newest).filter(|_| !self.unreachable.contains(&point));
        chain.is_some_and(|chain| chain.iter().all(|object| self.apply(object, &drop).is_ok()))
    }

    /// Applies a full backup, or a change file that continues the state. There is no state after an error.
    fn apply(&mut self, object: &Object, progress: &dyn Fn(u64)) -> Result<()> {
        let before = self.state.take().filter(|_| !object.is_full());
        let (previous, tables) = match before {
            Some(State { object, tables, applied }) => (Some((object, applied)), tables),
            None => (None, MemoryEngine::new()),
        };

        let mut loader = Loader::without_keys(self.repository, self.history, &tables, progress);
        let applied = match previous {
            Some((previous, mut applied)) => {
                loader.changes(&previous, object, &mut applied).map(|()| applied)?
            }
            None => loader.full(object)?,
        };
        restored_entry_format(&tables)
            .and_then(|_| auth::rows::end_logins(&tables, &mut WriteBatch::new()))
            .map_err(|error| self.repository.failed("restore a backup", &self.history.path(object), error))?;

        self.state = Some(State { object: *object, tables, applied });
        Ok(())
    }

    /// Returns the users of the last readable state on the way to `newest`, with the log index of that state. Also returns
    /// the error that has ended the way early, if any.
    pub(super) fn latest_users(mut self, newest: &Object) -> (Option<(u64, Auth)>, Option<BackupError>) {
        let mut latest = None;
        for object in self.history.chain_to(newest.point, Target::Newest).unwrap_or_default() {
            let users = self
                .apply(&object, &drop)
                .and_then(|()| Ok(auth::rows::load(&self.state.as_ref().expect("was just applied").tables)?));
            match users {
                Ok(users) => latest = Some((object.point.index, users)),
                Err(error) => return (latest, Some(error)),
            }
        }
        (latest, None)
    }
}
