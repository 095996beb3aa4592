//! The scrub finds each lost or changed row, and never accuses an intact store.

use proptest::prelude::*;
use xxhash_rust::xxh3::Xxh3;

use super::*;
use crate::env::ScanStep;
use crate::mvcc::scrub::{Budget, Damage, End, Window};

#[derive(Clone, Debug)]
enum Change {
    Put(&'static str),
    /// Writes enough versions to end a slice among skipped rows.
    Burst(&'static str),
    DeleteFrom(&'static str),
    Compact {
        kept: i64,
    },
    Collect {
        member: usize,
        rows: usize,
    },
}

fn change() -> impl Strategy<Value = Change> {
    let key = || prop::sample::select(vec!["a", "a\0", "aa", "b", "c"]);
    prop_oneof![
        6 => key().prop_map(Change::Put),
        1 => key().prop_map(Change::Burst),
        1 => key().prop_map(Change::DeleteFrom),
        1 => (0..8i64).prop_map(|kept| Change::Compact { kept }),
        2 => (0..2usize, 1..40usize).prop_map(|(member, rows)| Change::Collect { member, rows }),
    ]
}

fn changes() -> impl Strategy<Value = Vec<Change>> {
    prop::collection::vec(change(), 1..40)
}

/// Two members that apply the same commands, and delete their garbage independently.
struct Pair([StoreFixture; 2]);

impl Pair {
    fn after(changes: &[Change]) -> Self {
        let mut pair = Self([StoreFixture::new(0), StoreFixture::new(0)]);
        pair.apply(&Change::Put("0"));
        changes.iter().for_each(|change| pair.apply(change));
        pair
    }

    fn apply(&mut self, change: &Change) {
        for (at, fixture) in self.0.iter_mut().enumerate() {
            match *change {
                Change::Put(key) => _ = fixture.put(key, "value"),
                Change::Burst(key) => (0..20).for_each(|_| _ = fixture.put(key, "value")),
                Change::DeleteFrom(key) => _ = fixture.delete(key, "z"),
                Change::Compact { kept } => _ = fixture.compact(fixture.store.revision() - kept),
                Change::Collect { member, rows } if member == at => _ = fixture.collect_garbage(rows),
                Change::Collect { .. } => {}
            }
            fixture.store_all();
        }
    }

    /// Runs a pass of the first member, with one of the `later` changes after each slice. Returns whether the second
    /// member has agreed with all slices.
    fn scrub(&mut self, rows: usize, later: &[Change]) -> Result<bool, Damage> {
        let budget = Budget { rows, bytes: usize::MAX };
        let revision = self.0[0].store.revision();
        let window = |pair: &Self| Window { compact_revision: pair.0[0].store.compact_revision(), revision };
        let mut later = later.iter();
        let mut agrees = true;

        let mut next = Some(Vec::new());
        while let Some(start) = next {
            let read = |at: usize, end: End| {
                let mut hasher = Xxh3::new();
                let next =
                    window(self).check_versions(&*self.0[at].engine, &start, &end, budget, &mut hasher)?;
                Ok::<_, Damage>((next, hasher.digest()))
            };
            let own = read(0, End::Open)?;
            agrees &= own == read(1, End::Fixed(own.0.clone())).expect("the second member is intact");
            next = own.0;
            if let Some(change) = later.next() {
                self.apply(change);
            }
        }

        let mut next = Some(Vec::new());
        while let Some(start) = next {
            next = window(self).check_history(&*self.0[0].engine, &start, budget)?;
        }
        Ok(agrees)
    }
}

/// A stored version.
struct Victim {
    revision: i64,
    idx_key: Vec<u8>,
    rev_key: Vec<u8>,
    row: Vec<u8>,
}

/// Returns the versions that a client can read.
fn victims(fixture: &mut StoreFixture) -> Vec<Victim> {
    fixture.collect_all_garbage();
    let mut all = Vec::new();
    let mut visit = |rev_key: &[u8], row: &[u8]| {
        let version = rows::decode_rev(rev_key, row).unwrap();
        let revision = version.revision.main;
        let mut idx_key = Vec::new();
        rows::idx_key(&mut idx_key, version.key, version.revision);
        if !version.tombstone || revision > fixture.store.compact_revision() {
            all.push(Victim { revision, idx_key, rev_key: rev_key.to_vec(), row: row.to_vec() });
        }
        ScanStep::Next
    };
    fixture.engine.scan(Family::Rev, &[], None, &mut visit).unwrap();
    all
}

proptest! {
    #[test]
    fn intact_members_agree_under_writes_and_compactions(before in changes(), later in changes(), rows in 1..4usize) {
        prop_assert_eq!(Pair::after(&before).scrub(rows, &later), Ok(true));
    }

    #[test]
    fn one_pass_finds_each_lost_or_changed_row(before in changes(), at: prop::sample::Index, rows in 1..4usize) {
        let mut all = victims(&mut Pair::after(&before).0[0]);
        let Victim { revision, idx_key, rev_key, mut row } = all.swap_remove(at.index(all.len()));
        let scrub_after = |harm: &dyn Fn(&mut WriteBatch)| {
            let mut pair = Pair::after(&before);
            let mut batch = WriteBatch::new();
            harm(&mut batch);
            pair.0[0].collect_all_garbage();
            pair.0[0].engine.write(&batch).unwrap();
            pair.scrub(rows, &[])
        };

        let lose_value = |batch: &mut WriteBatch| batch.delete(Family::Rev, &rev_key);
        let lose_index = |batch: &mut WriteBatch| batch.delete(Family::Idx, &idx_key);
        let lose_both = |batch: &mut WriteBatch| {
            lose_value(batch);
            lose_index(batch);
        };
        prop_assert_eq!(scrub_after(&lose_value), Err(Damage::ValueMissing(revision)));
        prop_assert_eq!(scrub_after(&lose_index), Err(Damage::IndexMissing(revision)));
        prop_assert_eq!(scrub_after(&lose_both), Ok(false));

        *row.last_mut().unwrap() ^= 1;
        prop_assert_ne!(scrub_after(&|batch| batch.put(Family::Rev, &rev_key, &row)), Ok(true));
    }
}

#[test]
fn a_slice_has_no_result_while_its_rows_are_unwritten_or_compacted() {
    let mut fixture = StoreFixture::new(0);
    let revision = fixture.put("a", "1");
    let window = Window { compact_revision: -1, revision };
    let reader = fixture.store.reader();
    assert_eq!(reader.with_rows(window, |_| ()), None);

    fixture.store_all();
    assert_eq!(reader.with_rows(window, |_| ()), Some(()));
    assert_eq!(reader.with_rows(window, |_| fixture.compact(revision)), None);
}
