//! Generates watchers on two streams per caller. Watchers with a negative start revision, which the server rejects, get
//! separate streams.

use folkmoot_proto::etcdserverpb as pb;
use rand::RngExt;

use super::Generator;
use super::universe::Universe;
use crate::request::{COMPACTED, CURRENT, Request, StreamIndex};

/// Each rejected watcher gets its own stream. Reports show all such streams under this number.
const REJECTING_STREAM: StreamIndex = 100;

impl Generator {
    fn stream(&mut self) -> StreamIndex {
        self.first_stream + StreamIndex::from(self.once_in(4))
    }

    fn start_revision(&mut self) -> i64 {
        if !self.history {
            return self.pick(&[0, 0, 0, CURRENT + 1, CURRENT + 4]);
        }
        match self.rng.random_range(0..10) {
            0..3 => 0,
            3..7 => CURRENT - self.rng.random_range(0..20),
            7..9 => COMPACTED + self.rng.random_range(-2..=2),
            _ => self.pick(&[1, CURRENT + 1, CURRENT + 5]),
        }
    }

    pub(super) fn watch(&mut self) {
        let key = self.universe.key(&mut self.rng);
        let range_end = self.universe.range_end(&mut self.rng, &key);
        let mut create = pb::WatchCreateRequest { key, range_end, ..Default::default() };
        if self.once_in(3) {
            (create.key, create.range_end) = Universe::everything();
        }
        create.start_revision = self.start_revision();
        create.prev_kv = self.rng.random();
        create.fragment = self.once_in(4);
        create.progress_notify = self.once_in(8);
        if self.once_in(4) {
            let filter = self.pick(&[0, 0, 1, 1, 7]);
            create.filters.push(filter);
        }
        if self.once_in(25) {
            // With both filters a watcher receives no events, so the driver could not detect when it has caught up from
            // a past revision. It therefore starts at the current revision.
            create.filters = vec![0, 1];
            create.start_revision = 0;
        }
        if self.once_in(3) {
            create.watch_id = self.pick(&[1, 2, 3, 1000, -2, i64::MIN]);
        }
        let mut stream = self.stream();
        if self.once_in(40) {
            create.start_revision = self.pick(&[-1, -5, i64::MIN]);
            stream = REJECTING_STREAM;
        }
        self.script.push(Request::Watch { stream, create });
    }

    pub(super) fn cancel(&mut self) {
        let stream = self.stream();
        let watch_id = self.pick(&[0, 0, 1, 1, 2, 3, 1000, 77, -2, -1]);
        self.script.push(Request::Cancel { stream, watch_id });
    }

    pub(super) fn progress(&mut self) {
        let stream = self.stream();
        self.script.push(Request::Progress { stream });
    }
}
