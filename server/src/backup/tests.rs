use std::collections::BTreeMap;
use std::io::Read as _;

use folkmoot_core::env::{Family, WriteBatch};
use proptest::prelude::*;
use rand::SeedableRng as _;

use super::capture::{difference, puts};
use super::catalogue::{Point, Start};
use super::envelope::{CHUNK_BYTES, Key, open, seal};
use super::*;

const HOUR_MS: i64 = 3_600_000;

/// Returns an object at the hour `to`, of a store with ten revisions an hour.
fn object(from: Option<i64>, to: i64) -> Object {
    let point = |hour: i64| Point { index: hour.unsigned_abs(), fingerprint: 7 };
    let start = from.map(|from| Start { first: 10 * from + 1, base: point(from) });
    Object { revision: 10 * to, time_ms: to * HOUR_MS, bytes: 1, point: point(to), start }
}

fn history(objects: &[Object]) -> History {
    let folder = History::new(0, 1);
    let names = objects
        .iter()
        .flat_map(|one| [folder.path(one), folder.path(format!("{one}.part")), format!("x/{one}")]);
    let [found] = History::all(&Vec::from_iter(names.map(|name| (name, 1)))).try_into().unwrap();
    assert_eq!(found.objects.len(), objects.len());
    found
}

#[test]
fn a_chain_skips_the_files_of_a_deposed_leader_and_refuses_a_gap() {
    let all =
        [object(None, 1), object(Some(1), 3), object(Some(3), 5), object(Some(1), 4), object(Some(1), 2)];
    assert_eq!(history(&all).chain(Target::Newest).unwrap(), all[..3]);
    assert_eq!(history(&all).chain(Target::Revision(10)).unwrap(), all[..1]);
    let broken = history(&[all[0], all[2], all[4]]);
    assert_eq!(Vec::from_iter(broken.gaps()), [&all[2]]);
    for target in [
        Target::Newest,
        Target::Revision(9),
        Target::Revision(45),
        Target::Time(0),
        Target::Time(3 * HOUR_MS),
    ] {
        assert!(broken.chain(target).unwrap_err().reason.contains("revisions 10 to 20"), "{target:?}");
    }
}

#[test]
fn retention_keeps_every_moment_of_a_day_and_thins_older_backups() {
    let keep = "24h,7d,4w".parse().unwrap();
    let mut all = history(&[object(None, 0)]);
    let mut advance = |from, to| {
        all.objects.extend([object(Some(from), to), object(None, to)]);
        let expired = all.expired(&keep, &object(None, to));
        all.objects.retain(|one| !expired.contains(one));
        assert_eq!(all.gaps().count(), 0);
        Vec::from_iter(all.ranges().iter().map(|range| range.first.time_ms / HOUR_MS))
    };
    (1..1000).for_each(|hour| drop(advance(hour - 1, hour)));
    assert_eq!(advance(999, 1000), [336, 504, 672, 840, 864, 888, 912, 936, 960, 976]);
    // A year without backups counts as one day and one week.
    assert_eq!(advance(1000, 10_000), [504, 672, 840, 864, 888, 912, 936, 960, 984, 1000]);
}

#[test]
fn a_later_history_supersedes_only_from_its_first_key_on() {
    for (revision, successors) in [(1, 0), (2, 1)] {
        let real = History::new(0, 1).path(object(None, 1));
        let later = History::new(1, 1).path(Object { revision, ..object(None, 2) });
        let all = History::all(&[(real, 1), (later, 1)]);
        assert_eq!(all[0].successors(&all).len(), successors);
    }
}

#[test]
fn the_backup_of_a_deposed_leader_does_not_expire_the_newest_chain() {
    let all = [object(None, 1), object(None, 2), object(Some(1), 3)];
    assert_eq!(history(&all).expired(&"1".parse().unwrap(), &all[1]), []);
}

#[test]
fn an_encrypted_object_opens_only_unchanged_with_its_key_and_name() {
    let keys = [Key(vec![1; 32].into()), Key(vec![2; 32].into())];
    let read = |sealed: &[u8], keys: &[Key], name| {
        let mut content = Vec::new();
        open(sealed, keys, name).ok()?.read_to_end(&mut content).ok().map(|_| content)
    };
    let mut random = vec![0; 2 * CHUNK_BYTES];
    rand::rngs::StdRng::seed_from_u64(1).fill_bytes(&mut random);
    // One of the lengths fills the first chunk exactly.
    for length in (CHUNK_BYTES - 150..CHUNK_BYTES).chain([0, random.len()]) {
        let mut sealed = Vec::new();
        seal(&mut sealed, Some(&keys[1]), "a", |out| Ok(out.write_all(&random[..length])?)).unwrap();
        assert!(read(&sealed, &keys, "a").unwrap() == random[..length]);
        assert!(
            read(&sealed, &keys, "b")
                .or(read(&sealed, &keys[..1], "a"))
                .or(read(&sealed, &[], "a"))
                .is_none()
        );
        for at in [0, 9, 41, 48, sealed.len() - 16, (64 + CHUNK_BYTES).min(sealed.len() - 1)] {
            let mut changed = sealed.clone();
            changed[at] ^= 1;
            assert!(
                read(&sealed[..at], &keys, "a").or(read(&changed, &keys, "a")).is_none(),
                "{length} {at}"
            );
        }
    }
}

proptest! {
    #[test]
    fn a_history_is_superseded_unless_it_is_the_last_of_the_only_cluster_since_its_own_began(
        disks in prop::collection::vec(0..3u64, 1..6),
    ) {
        let names = disks.iter().zip(0..).flat_map(|(disk, time_ms)| {
            let folder = History::new(time_ms, 1);
            [(folder.mark_path(*disk), 0), (folder.path(object(None, 1)), 1)]
        });
        let all = History::all(&Vec::from_iter(names));
        let (last, earlier) = all.split_last().unwrap();
        prop_assert!(earlier.iter().all(|one| !one.successors(&all).is_empty()));

        let own = disks.last().unwrap();
        let has_returned = disks.iter().skip_while(|disk| *disk != own).any(|disk| disk != own);
        prop_assert_eq!(last.successors(&all).is_empty(), !has_returned);
    }

    #[test]
    fn each_restore_continues_above_all_histories_whichever_it_starts_from(
        restores in prop::collection::vec((any::<prop::sample::Index>(), 0..3_000_000_000i64), 1..8),
    ) {
        let at = |revision| Object { revision, ..object(None, 0) };
        let mut all = vec![history(&[at(1)])];
        for (choice, writes) in restores {
            let revisions = Vec::from_iter(all.iter().flat_map(|one| &one.objects).map(|one| one.revision));
            let from = *choice.get(&revisions);
            let bump = catalogue::bump_above(&all, from).cast_signed();
            let margin = from + bump - revisions.iter().max().unwrap();
            prop_assert!((500_000_000..1_500_000_000).contains(&margin));
            prop_assert_eq!(bump % 1_000_000_000, 0);
            all.push(history(&[at(from + bump), at(from + bump + writes)]));
        }
    }

    #[test]
    fn a_difference_has_exactly_the_changed_rows(
        [before, after] in prop::array::uniform2(prop::collection::btree_map(0..12u8, 0..2u8, 0..10)),
    ) {
        let rows = |table: &BTreeMap<u8, u8>| {
            let mut rows = WriteBatch::new();
            table.iter().for_each(|(key, value)| rows.put(Family::Lease, &[*key], &[*value]));
            rows
        };
        let found = difference(&rows(&before), &rows(&after));
        let changed = (0..12).filter(|key| before.get(key) != after.get(key)).map(|key| (key, after.get(&key)));
        prop_assert!(puts(&found).map(|(_, key, value)| (key[0], value.first())).eq(changed));
    }
}
