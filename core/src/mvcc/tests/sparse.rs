//! The lookup of a small range's events, compared with a scan of the history.

use proptest::prelude::*;

use super::*;
use crate::event::{Event, History};
use crate::types::KeyRange;

fn events_of(batches: &[Arc<EventBatch>]) -> Vec<Event> {
    batches.iter().flat_map(|batch| batch.events.clone()).collect()
}

proptest! {
    #[test]
    fn a_lookup_returns_the_events_that_a_scan_finds(
        steps in prop::collection::vec((0..5u8, 0..10u8, 0..3usize), 1..24),
    ) {
        let mut store = StoreFixture::new(0);
        for (letter, action, stored) in steps {
            let key = char::from(b'a' + letter).to_string();
            let step = match action {
                0 => Step::Compact(store.store.revision()),
                1..4 => Step::Delete(delete(&key, "")),
                4 => Step::Delete(delete(&key, "z")),
                _ => Step::Put(put(&key, "v")),
            };
            // A repeated compaction fails.
            let _ = store.apply(step);
            store.store_batches(stored);
        }

        let reader = store.store.reader();
        let newest = reader.revision();
        for (key, end) in [("a", ""), ("b", "d"), ("e", "\0")] {
            let keys = KeyRange::from_wire(b(key), b(end));
            prop_assert_eq!(reader.sparse_batches(&keys, newest, newest + 2), None, "a future revision");

            for (from, to) in (1..=newest).flat_map(|from| (from + 1..=newest + 1).map(move |to| (from, to))) {
                let scan = || {
                    let mut events = events_of(&reader.batches(from, to, usize::MAX, usize::MAX).unwrap());
                    events.retain(|event| keys.contains(&event.kv.key));
                    events
                };
                let found = reader.sparse_batches(&keys, from, to).as_deref().map(events_of);
                prop_assert_eq!(found, (from > reader.compact_revision()).then(scan));
            }
        }
    }
}

#[test]
fn many_rows_or_events_end_the_lookup() {
    let mut store = StoreFixture::new(0);
    for number in 0..1000 {
        store.put(&format!("a{number}"), "v");
    }
    store.delete("a", "b");
    let newest = store.put("z", "v");
    store.store_batches(usize::MAX);

    let reader = store.store.reader();
    let look_up = |end, from| reader.sparse_batches(&KeyRange::Span(b("a"), b(end)), from, newest + 1);
    assert_eq!(look_up("a2", newest), Some(Vec::new()));
    assert_eq!(look_up("a2", newest - 1), None);
    assert_eq!(look_up("b", newest), None);
}
