//! The format of the write-ahead log.

use bytes::Bytes;
use folkmoot_core::command::{Entry, EntryBuilder};
use folkmoot_core::types::{ClusterId, LogIndex, MemberId, Term};
use folkmoot_core::wal::{
    BatchBuilder, HardState, Identity, LogEntry, LogPoint, Record, Recovered, Recovery, SECTOR_BYTES,
    SegmentHeader, WalError, encode_frame, records,
};

use crate::input::Input;

const IDENTITY: Identity = Identity { cluster_id: ClusterId(1), member_id: MemberId(2) };

/// Checks that log records, and the commands inside an entry, survive decoding and re-encoding. Any payload with a
/// valid checksum must be either rejected or recovered as a log without gaps.
pub fn log_record(data: &[u8]) {
    let mut batch = BatchBuilder::new();
    for record in records(data).flatten() {
        match record {
            Record::Entry { point, kind, data } => batch.push_entry(point.index, point.term, kind, data),
            Record::HardState(state) => batch.push_hard_state(state),
            Record::Reset(point) => batch.push_reset(point),
        }
    }
    let encoded = batch.finish().bytes;
    assert!(data.starts_with(&encoded));
    assert_eq!(encoded == data, records(data).all(|record| record.is_ok()));

    let header = header(1, 1, &Recovered::default());
    let mut segment = header.encode().to_vec();
    encode_frame(&mut segment, header.salt(), 1, 0, &[data]);
    if let Ok(log) = recover(&[segment], LogIndex(0)) {
        assert_eq!(encoded, data, "invalid record skipped");
        assert!(log.entries.iter().zip(1..).all(|(entry, count)| entry.index.0 == log.start.index.0 + count));
        assert!(log.hard_state.commit <= log.last().index);
        assert_eq!(log.chain.last, log.last());
    }

    if let Ok(entry) = Entry::decode(Bytes::copy_from_slice(data)) {
        let mut builder = EntryBuilder::new(entry.origin, entry.generation);
        entry.commands.iter().for_each(|(request, command)| builder.push(*request, command));
        let mut payload = builder.finish();
        if let Some(time_ms) = entry.time_ms {
            folkmoot_core::command::add_time(&mut payload, time_ms);
        }
        assert_eq!(Entry::decode(payload.into()), Ok(entry));
    }
}

/// Checks that recovery returns the log that was written. If one sector is damaged, recovery must either fail or return
/// the log as of an earlier frame. It must never drop a frame that a later write recorded as synced.
pub fn log_recovery(data: &[u8]) {
    let mut input = Input(data);
    let mut log = Recovered::default();
    // The log's state after each frame, starting with the empty log.
    let mut states = vec![log.clone()];
    let mut newest = header(1, 1, &log);
    let mut segments = vec![newest.encode().to_vec()];
    let mut synced = 0;
    for frame in 1..=u64::from(input.byte() % 12) {
        if input.rarely() {
            newest = header(newest.sequence + 1, frame, &log);
            segments.push(newest.encode().to_vec());
        }
        if input.flag() || newest.first_frame == frame {
            synced = frame - 1;
        }
        let payload = extend(&mut log, &mut input);
        encode_frame(segments.last_mut().unwrap(), newest.salt(), frame, synced, &[&payload]);
        states.push(log.clone());
    }
    assert_same(&recover(&segments, LogIndex(0)).unwrap(), &log);

    let applied = LogIndex(input.byte().into()).min(log.hard_state.commit);
    let rest = recover(&segments, applied).unwrap();
    assert_eq!(rest.last(), log.last());
    assert!(rest.entries.iter().eq(log.entries.iter().filter(|entry| entry.index > applied)));

    let all = segments.concat();
    let sectors: Vec<_> = all.chunks(SECTOR_BYTES).collect();
    let at = input.below(sectors.len());
    let sector = segments.iter_mut().flat_map(|bytes| bytes.chunks_mut(SECTOR_BYTES)).nth(at).unwrap();
    match input.byte() % 3 {
        0 => sector.fill(0),
        1 => sector.copy_from_slice(sectors[input.below(sectors.len())]),
        _ => _ = input.damage(sector),
    }
    if let Ok(recovered) = recover(&segments, LogIndex(0)) {
        let frames = recovered.tail.unwrap().next_frame - 1;
        assert!(frames >= synced, "durable frame cut off");
        assert_same(&recovered, &states[frames as usize]);
    }
}

/// Makes random changes to the log that are legal under Raft, and returns their encoded records.
fn extend(log: &mut Recovered, input: &mut Input<'_>) -> Vec<u8> {
    let mut batch = BatchBuilder::new();
    for _ in 0..=input.byte() % 4 {
        let last = log.last().index.0;
        let HardState { term, commit, .. } = log.hard_state;
        let not_below_commit = last - u64::from(input.byte()) % (last - commit.0 + 1);
        match input.byte() % 8 {
            0..6 => {
                let entry =
                    LogEntry { index: LogIndex(not_below_commit + 1), term, kind: 0, data: input.value() };
                batch.push_entry(entry.index, term, entry.kind, &entry.data);
                log.entries.retain(|earlier| earlier.index < entry.index);
                log.entries.push(entry);
            }
            6 => {
                let commit = LogIndex(not_below_commit);
                log.hard_state = HardState { term: Term(term.0 + 1), vote: input.byte().into(), commit };
                batch.push_hard_state(log.hard_state);
            }
            _ => {
                log.start = LogPoint { index: LogIndex(commit.0 + u64::from(input.byte())), term };
                log.hard_state.commit = log.start.index;
                log.entries.clear();
                batch.push_reset(log.start);
                batch.push_hard_state(log.hard_state);
            }
        }
    }
    batch.finish().bytes
}

fn header(sequence: u64, first_frame: u64, log: &Recovered) -> SegmentHeader {
    let hard_state = log.hard_state;
    let last = log.last();
    let segment_bytes = SECTOR_BYTES as u64;
    SegmentHeader { identity: IDENTITY, sequence, nonce: 7, segment_bytes, first_frame, hard_state, last }
}

fn recover(segments: &[Vec<u8>], applied: LogIndex) -> Result<Recovered, WalError> {
    let mut recovery = Recovery::new(IDENTITY).discard_through(applied);
    segments.iter().try_for_each(|bytes| recovery.segment("segment", bytes))?;
    recovery.finish()
}

#[track_caller]
fn assert_same(found: &Recovered, written: &Recovered) {
    assert_eq!((found.start, found.hard_state), (written.start, written.hard_state));
    assert_eq!(found.entries, written.entries);
}
