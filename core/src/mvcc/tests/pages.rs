//! Paged lists: the same responses as single reads, in linear time.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use proptest::prelude::*;

use super::*;
use crate::env::{EngineError, EngineUsage, ScanStep};

fn next_page(request: &RangeRequest, page: &RangeResponse) -> Option<RangeRequest> {
    let last = page.kvs.last().filter(|_| page.more)?;
    let revision = if request.revision == 0 { page.revision } else { request.revision };
    Some(RangeRequest { key: [&last.key[..], &[0]].concat().into(), revision, ..request.clone() })
}

proptest! {
    #[test]
    fn interleaved_lists_between_writes_equal_single_reads(
        steps in prop::collection::vec((0..12u8, any::<bool>(), 0..3usize, 0..3usize, 1..4i64), 1..80),
    ) {
        let mut store = StoreFixture::new(0);
        let first_pages = [range("a", "z"), range("a", "z"), range("a", "h")];
        let mut lists = first_pages.clone();

        for (letter, deletes, stored, list, limit) in steps {
            let key = char::from(b'a' + letter).to_string();
            if deletes {
                store.delete(&key, "");
            } else {
                store.put(&key, "v");
            }
            store.store_batches(stored);

            // `read` compares the listing with a read that counts for itself.
            let request = RangeRequest { limit, ..lists[list].clone() };
            let is_read_elsewhere = letter % 3 == 0;
            let page = match is_read_elsewhere {
                true => store.store.reader().range(&request).unwrap(),
                false => store.read(&request).unwrap(),
            };
            lists[list] = next_page(&request, &page).unwrap_or_else(|| first_pages[list].clone());
        }
    }
}

/// Counts the rows that scans visit.
struct CountingEngine(Arc<dyn Engine>, Arc<AtomicUsize>);

impl Engine for CountingEngine {
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        self.0.get(family, key)
    }

    fn scan(
        &self,
        family: Family,
        from: &[u8],
        to: Option<&[u8]>,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> ScanStep,
    ) -> Result<(), EngineError> {
        self.0.scan(family, from, to, &mut |key, row| {
            self.1.fetch_add(1, Relaxed);
            visit(key, row)
        })
    }

    fn write(&self, batch: &WriteBatch) -> Result<(), EngineError> {
        self.0.write(batch)
    }

    fn flush(&self) -> Result<(), EngineError> {
        self.0.flush()
    }

    fn usage(&self) -> EngineUsage {
        self.0.usage()
    }
}

#[test]
fn a_list_scans_each_key_about_once_even_if_other_members_serve_some_pages() {
    const KEYS: usize = 1000;
    let mut store = StoreFixture::new(0);
    for number in 0..KEYS {
        store.put(&format!("k{number}"), "v");
    }
    store.store_batches(KEYS);

    let scanned = Arc::new(AtomicUsize::new(0));
    let reader = store.store.reader().through(|engine| Arc::new(CountingEngine(engine, scanned.clone())));
    let mut next = Some(RangeRequest { limit: 10, ..range("k", "l") });
    let mut listed = 0;
    while let Some(request) = next {
        let is_read_elsewhere = listed % 30 == 20;
        let page = match is_read_elsewhere {
            true => store.store.reader().range(&request).unwrap(),
            false => reader.list(&request).unwrap().unwrap().rest(&reader).unwrap(),
        };
        assert_eq!(usize::try_from(page.count), Ok(KEYS - listed));
        listed += page.kvs.len();
        next = next_page(&request, &page);
        store.put("k9z", "makes the revision of the list a past one");
    }

    assert_eq!(listed, KEYS);
    assert!(scanned.load(Relaxed) < KEYS + KEYS / 5, "{scanned:?}");
}
