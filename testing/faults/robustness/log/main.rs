//! `folkmoot-committed DATA-DIR…` prints the committed commands of a stopped cluster, from its first entry on.
//!
//! It needs the data directories of all members. The first line is `snapshots N`, the number of snapshots that they
//! have installed. Each further line is a command: its [`Kind`](folkmoot_core::command::Kind), and its body in
//! hexadecimal. Changes of the membership are left out.
//!
//! A member that installed a snapshot lacks some entries, so the logs are merged. In Raft, an index and a term identify
//! an entry and all entries before it. The history is therefore the path from a last entry back to the first one,
//! through whichever log has each entry.

use std::collections::BTreeMap;
use std::error::Error;
use std::io::{BufWriter, Write as _};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use folkmoot_core::command::Entry;
use folkmoot_core::types::{LogIndex, Term};
use folkmoot_core::wal::{Record, SegmentHeader, frame_payloads, records};

type Result<T> = std::result::Result<T, Box<dyn Error>>;

/// Index and term of an entry.
type Point = (LogIndex, Term);

/// The point at which a new cluster starts, with an empty store.
const GENESIS: Point = (LogIndex(1), Term(1));
/// Raft's type of the entries that do not change the membership.
const NORMAL_ENTRY: u8 = 0;

/// An entry that a member has written, whether or not it was committed.
#[derive(PartialEq, Debug)]
struct Written {
    previous: Point,
    kind: u8,
    data: Vec<u8>,
}

/// The merged logs of all members.
#[derive(Default)]
struct Logs {
    entries: BTreeMap<Point, Written>,
    /// The last point of each log.
    ends: Vec<Point>,
    snapshots: usize,
}

impl Logs {
    /// Adds the records of one member, in the order in which it wrote them.
    fn add(&mut self, records: &[Record<'_>]) -> Result<()> {
        let mut terms = BTreeMap::new();
        for record in records {
            match *record {
                Record::HardState(_) => {}
                Record::Reset(point) => {
                    terms = BTreeMap::from([(point.index, point.term)]);
                    self.snapshots += usize::from(point.index > GENESIS.0);
                }
                Record::Entry { point, kind, data } => {
                    // An entry replaces the log from its index on.
                    terms.split_off(&point.index);
                    let previous = last_point(&terms)?;
                    self.insert((point.index, point.term), Written { previous, kind, data: data.to_vec() })?;
                    terms.insert(point.index, point.term);
                }
            }
        }
        self.ends.push(last_point(&terms)?);
        Ok(())
    }

    fn insert(&mut self, point: Point, entry: Written) -> Result<()> {
        if self.entries.get(&point).is_some_and(|other| *other != entry) {
            return Err(format!("two different entries have the same index and term point={point:?}").into());
        }
        self.entries.insert(point, entry);
        Ok(())
    }

    /// Returns the entries that lead to the ends of all logs, in order. No future leader can lack them.
    ///
    /// The stored commit index would not do, because it trails the acknowledged writes.
    fn committed(&self) -> Result<Vec<&Written>> {
        let (first_end, other_ends) =
            self.ends.split_first().ok_or("usage: folkmoot-committed DATA-DIR...")?;
        let mut common = self.path_to(*first_end)?;
        for end in other_ends {
            let path = self.path_to(*end)?;
            let shared = common.iter().zip(&path).take_while(|(one, other)| one == other).count();
            common.truncate(shared);
        }
        Ok(common.iter().map(|point| &self.entries[point]).collect())
    }

    /// Returns the points after [`GENESIS`] up to `end`, in order.
    fn path_to(&self, end: Point) -> Result<Vec<Point>> {
        let mut path = Vec::new();
        let mut point = end;
        while point != GENESIS {
            let entry =
                self.entries.get(&point).ok_or_else(|| format!("no log has the entry point={point:?}"))?;
            path.push(point);
            point = entry.previous;
        }
        path.reverse();
        Ok(path)
    }
}

fn last_point(terms: &BTreeMap<LogIndex, Term>) -> Result<Point> {
    let (index, term) =
        terms.last_key_value().ok_or("the start of a log is missing, it may have been purged")?;
    Ok((*index, *term))
}

/// Returns the payloads of all frames in a member's log, oldest first.
fn read_payloads(data_dir: &Path) -> Result<Vec<Vec<u8>>> {
    let mut segments = Vec::new();
    for file in std::fs::read_dir(data_dir.join("member/wal"))? {
        let path = file?.path();
        if path.extension().is_some_and(|extension| extension == "wal") {
            segments.push(path);
        }
    }
    // The names are numbers of a fixed width.
    segments.sort();

    let mut payloads = Vec::new();
    for path in segments {
        let bytes = std::fs::read(&path)?;
        let header = SegmentHeader::decode(&path.to_string_lossy(), &bytes)?;
        payloads.extend(frame_payloads(&bytes, header.salt()).map(<[u8]>::to_vec));
    }
    Ok(payloads)
}

fn read_log(data_dir: &Path, logs: &mut Logs) -> Result<()> {
    let payloads = read_payloads(data_dir)?;
    let mut all = Vec::new();
    for record in payloads.iter().flat_map(|payload| records(payload)) {
        all.push(record?);
    }
    logs.add(&all)
}

fn print_commands(data_dirs: impl Iterator<Item = PathBuf>) -> Result<()> {
    let mut logs = Logs::default();
    for data_dir in data_dirs {
        read_log(&data_dir, &mut logs).map_err(|e| format!("{e} dir={}", data_dir.display()))?;
    }
    let committed = logs.committed()?;

    let mut out = BufWriter::new(std::io::stdout().lock());
    writeln!(out, "snapshots {}", logs.snapshots)?;
    for entry in committed {
        // The first entry of each leader is empty.
        if entry.kind != NORMAL_ENTRY || entry.data.is_empty() {
            continue;
        }
        for (_, command) in Entry::decode(entry.data.clone().into())?.commands {
            if command.id.as_ref().is_none_or(|id| !id.is_skipped) {
                writeln!(out, "{:?} {:x}", command.kind, command.body)?;
            }
        }
    }
    Ok(out.flush()?)
}

#[expect(clippy::print_stderr, reason = "the program reports its failure")]
fn main() -> ExitCode {
    match print_commands(std::env::args_os().skip(1).map(PathBuf::from)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(problem) => {
            eprintln!("folkmoot-committed: {problem}");
            ExitCode::FAILURE
        }
    }
}

#[cfg(test)]
mod tests {
    use folkmoot_core::wal::LogPoint;

    use super::*;

    fn reset(index: u64, term: u64) -> Record<'static> {
        Record::Reset(LogPoint { index: LogIndex(index), term: Term(term) })
    }

    fn entry(index: u64, term: u64, data: &'static str) -> Record<'static> {
        let point = LogPoint { index: LogIndex(index), term: Term(term) };
        Record::Entry { point, kind: NORMAL_ENTRY, data: data.as_bytes() }
    }

    /// Returns the data of the committed entries as one text.
    fn committed(members: &[&[Record<'_>]]) -> Result<String> {
        let mut logs = Logs::default();
        for records in members {
            logs.add(records)?;
        }
        Ok(logs.committed()?.iter().map(|entry| String::from_utf8_lossy(&entry.data)).collect())
    }

    #[test]
    fn the_history_is_complete_although_every_member_has_installed_a_snapshot() {
        let first = [reset(1, 1), entry(2, 2, "a"), entry(3, 2, "b"), reset(5, 2)];
        let second = [reset(1, 1), reset(3, 2), entry(4, 2, "c"), entry(5, 2, "d")];
        assert_eq!(committed(&[&first, &second]).unwrap(), "abcd");
    }

    #[test]
    fn a_replaced_entry_is_left_out_even_if_its_term_is_higher() {
        let leader = [reset(1, 1), entry(2, 2, "a"), entry(3, 4, "b")];
        let deposed = [reset(1, 1), entry(2, 3, "x"), entry(2, 2, "a"), entry(3, 4, "b")];
        assert_eq!(committed(&[&deposed, &leader]).unwrap(), "ab");
    }

    #[test]
    fn an_entry_that_a_member_lacks_is_left_out() {
        let leader = [reset(1, 1), entry(2, 2, "a"), entry(3, 2, "b")];
        assert_eq!(committed(&[&leader, &leader[..2]]).unwrap(), "a");
    }

    #[test]
    fn a_gap_in_all_logs_is_an_error() {
        let member = [reset(1, 1), entry(2, 2, "a"), reset(3, 2), entry(4, 2, "c")];
        let error = committed(&[&member]).unwrap_err().to_string();
        assert!(error.contains("no log has the entry"), "{error}");
    }

    #[test]
    fn different_entries_at_one_point_are_an_error() {
        let first = [reset(1, 1), entry(2, 2, "a")];
        let second = [reset(1, 1), entry(2, 2, "b")];
        let error = committed(&[&first, &second]).unwrap_err().to_string();
        assert!(error.contains("two different entries"), "{error}");
    }
}
