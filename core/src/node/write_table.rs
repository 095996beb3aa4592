//! What a member remembers of the writes with ids that it has applied. It is no part of the replicated state, so members
//! may remember different amounts. The rules are in `docs/decisions/0100-write-ids.md`.

use std::collections::BTreeMap;
use std::time::Duration;

use super::Reply;
use crate::command::Kind;
use crate::error::Error;
use crate::limits::{KEPT_RESPONSE_BYTES_MAX, WRITE_IDS_BYTES, WRITE_RESPONSES_BYTES, WRITE_TABLE_BYTES_MAX};
use crate::mutant::mutant;
use crate::types::{Instant64, LogIndex};
use crate::write_id::{Position, WriteId};

/// Memory of a client without outcomes, with its slot and the first node of its tree.
const CLIENT_BYTES: usize = 512;
/// Memory of an outcome without the records of its response.
const OUTCOME_BYTES: usize = size_of::<Outcome>() + 48;

/// The result of a write in the log.
#[derive(Debug)]
pub struct Outcome {
    pub kind: Kind,
    pub result: Result<Reply, Error>,
    bytes: usize,
}

#[derive(Debug)]
struct Client {
    /// The tenant of its first write.
    tenant: u64,
    /// The table has each of its open writes after this index.
    complete_after: LogIndex,
    oldest_open: u64,
    outcomes: BTreeMap<u64, Box<Outcome>>,
    last_index: LogIndex,
    last_time: Instant64,
    bytes: usize,
}

/// The outcomes of the writes for which clients may still wait.
#[derive(Debug, Default)]
pub struct WriteTable {
    clients: BTreeMap<u128, Client>,
    /// A client that isn't in the table has no write after this index.
    complete_after: LogIndex,
    /// The revision at which the table began.
    first_revision: i64,
    tenant_bytes: BTreeMap<u64, usize>,
    bytes: usize,
}

impl WriteTable {
    /// Creates the table of a member that has not seen the entries up to `applied`.
    pub fn after(applied: Position) -> Self {
        Self { complete_after: applied.index, first_revision: applied.revision, ..Self::default() }
    }

    /// Returns whether it is certain that no attempt of this write has been applied.
    pub fn is_new(&self, id: &WriteId) -> bool {
        // The log of a restored store begins again, and lacks the writes in its backup.
        if id.position.revision < self.first_revision && !mutant!("a_position_outlives_a_restore") {
            return false;
        }
        let Some(client) = self.clients.get(&id.client) else {
            return id.position.index >= self.complete_after;
        };

        let is_closed = id.number < client.oldest_open && !mutant!("a_closed_write_counts_as_new");
        let is_known = client.outcomes.contains_key(&id.number) && !mutant!("a_repeat_is_applied_again");
        id.position.index >= client.complete_after && !is_closed && !is_known
    }

    /// Returns whether the table takes a further write of this client's tenant.
    pub fn has_room_for(&self, id: &WriteId) -> bool {
        let tenant = self.clients.get(&id.client).map_or(id.tenant, |client| client.tenant);
        self.is_within_share(tenant, WRITE_IDS_BYTES)
    }

    /// Returns whether the table is below `bytes_max`, or else the tenant below an equal part of that.
    fn is_within_share(&self, tenant: u64, bytes_max: usize) -> bool {
        if mutant!("one_tenant_takes_the_room_of_all") {
            return self.bytes < bytes_max;
        }
        self.bytes < bytes_max
            || self.tenant_bytes.get(&tenant).is_none_or(|bytes| *bytes < bytes_max / self.tenant_bytes.len())
    }

    pub fn outcome(&self, id: &WriteId) -> Option<&Outcome> {
        self.clients.get(&id.client)?.outcomes.get(&id.number).map(|outcome| &**outcome)
    }

    /// Remembers the result of the write at `index`, and drops those for which its client no longer waits.
    pub fn record(
        &mut self,
        id: &WriteId,
        kind: Kind,
        result: &Result<Reply, Error>,
        index: LogIndex,
        now: Instant64,
    ) {
        let tenant = self.clients.get(&id.client).map_or(id.tenant, |client| client.tenant);
        let has_room = self.is_within_share(tenant, WRITE_RESPONSES_BYTES);
        let outcome = Outcome::of(kind, result, if has_room { KEPT_RESPONSE_BYTES_MAX } else { 0 });

        let mut added_bytes = 0;
        let client = self.clients.entry(id.client).or_insert_with(|| {
            added_bytes += CLIENT_BYTES;
            Client {
                tenant,
                complete_after: self.complete_after,
                oldest_open: 0,
                outcomes: BTreeMap::new(),
                last_index: index,
                last_time: now,
                bytes: 0,
            }
        });
        client.last_index = index;
        client.last_time = now;
        client.oldest_open = client.oldest_open.max(id.oldest_open);

        added_bytes += outcome.bytes;
        let mut freed_bytes = client.outcomes.insert(id.number, Box::new(outcome)).map_or(0, |old| old.bytes);
        while let Some(oldest) = client.outcomes.first_entry()
            && *oldest.key() < client.oldest_open
        {
            freed_bytes += oldest.remove().bytes;
        }
        for bytes in [&mut client.bytes, self.tenant_bytes.entry(tenant).or_default(), &mut self.bytes] {
            *bytes = *bytes + added_bytes - freed_bytes;
        }

        // Only many tenants together get here, because the leader takes no id beyond a tenant's share.
        if self.bytes > WRITE_TABLE_BYTES_MAX {
            self.forget_idle(now, Duration::ZERO);
        }
    }

    /// Forgets the clients that have not written for `time`.
    pub fn forget_idle(&mut self, now: Instant64, time: Duration) {
        self.clients.retain(|_, client| {
            if now.since(client.last_time) < time {
                return true;
            }
            if !mutant!("a_forgotten_write_counts_as_new") {
                self.complete_after = self.complete_after.max(client.last_index);
            }
            self.bytes -= client.bytes;
            self.tenant_bytes.entry(client.tenant).and_modify(|bytes| *bytes -= client.bytes);
            false
        });
        self.tenant_bytes.retain(|_, bytes| *bytes > 0);
    }
}

impl Outcome {
    /// Copies a result, unless its response has more than `bytes_max` of records.
    fn of(kind: Kind, result: &Result<Reply, Error>, bytes_max: usize) -> Self {
        let response_bytes = match result {
            Ok(Reply::Put(put)) => {
                Some(put.prev_kv.as_ref().map_or(0, |prev| prev.key.len() + prev.value.len()))
            }
            Ok(Reply::DeleteRange(deletion)) => deletion.held_bytes(),
            Ok(Reply::Txn(txn)) => txn.held_bytes(),
            Ok(_) => None,
            Err(_) => Some(0),
        };
        match response_bytes.filter(|bytes| *bytes <= bytes_max) {
            Some(bytes) => Self { kind, result: result.clone(), bytes: OUTCOME_BYTES + bytes },
            None => Self { kind, result: Err(Error::AppliedWithoutResponse), bytes: OUTCOME_BYTES },
        }
    }
}

#[cfg(test)]
pub(super) mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;
    use crate::mvcc::PutResponse;
    use crate::types::KeyValue;

    const NOW: Instant64 = Instant64(1);

    fn id(client: u128, tenant: u64) -> WriteId {
        WriteId { client, tenant, ..WriteId::default() }
    }

    fn put(prev_bytes: usize) -> Result<Reply, Error> {
        let prev_kv = Some(KeyValue { value: vec![0; prev_bytes].into(), ..KeyValue::default() });
        Ok(Reply::Put(PutResponse { revision: 2, prev_kv }))
    }

    proptest! {
        #[test]
        fn an_applied_write_never_counts_as_new(
            steps in prop::collection::vec((0..3_u128, 0..12_u64, 0..4_u64, 0..6_u64, 0..30_u64), 0..100),
        ) {
            let mut table = WriteTable::default();
            let mut first_positions = BTreeMap::new();
            let mut applied = BTreeSet::new();
            for (index, (client, number, open_count, age, idle_ms)) in (1_u64..).zip(steps) {
                let known = Position { index: LogIndex((index - 1).saturating_sub(age)), revision: 0 };
                let position = *first_positions.entry((client, number)).or_insert(known);
                let oldest_open = number.saturating_sub(open_count);
                let id = WriteId { number, oldest_open, position, ..id(client, number % 2) };
                let now = NOW.after(Duration::from_millis(index));

                if table.is_new(&id) {
                    prop_assert!(applied.insert((client, number)));
                    table.record(&id, Kind::Put, &put(7), LogIndex(index), now);
                    prop_assert_eq!(&table.outcome(&id).unwrap().result, &put(7));
                }
                table.forget_idle(now, Duration::from_millis(idle_ms));
                prop_assert_eq!(table.bytes, table.tenant_bytes.values().sum::<usize>());
            }

            table.forget_idle(NOW, Duration::ZERO);
            prop_assert_eq!((table.bytes, table.tenant_bytes.len()), (0, 0));
        }
    }

    #[test]
    fn a_client_that_writes_in_turn_takes_the_memory_of_one_write() {
        let mut table = WriteTable::default();
        for number in 0..1000 {
            let id = WriteId { number, oldest_open: number, ..id(1, 0) };
            table.record(&id, Kind::Put, &put(7), LogIndex(number + 1), NOW);
        }
        assert_eq!(table.bytes, CLIENT_BYTES + OUTCOME_BYTES + 7);
    }

    #[test]
    pub(in crate::node) fn a_tenant_that_fills_the_table_loses_only_its_own_responses_and_room() {
        let mut table = WriteTable::default();
        let quiet = id(0, 1);
        table.record(&quiet, Kind::Put, &put(7), LogIndex(1), NOW);

        let large = put(KEPT_RESPONSE_BYTES_MAX);
        let mut flooding = id(1, 2);
        while table.has_room_for(&flooding) {
            flooding.client += 1;
            table.record(&flooding, Kind::Put, &large, LogIndex(2), NOW);
        }
        assert!(table.bytes < WRITE_IDS_BYTES + KEPT_RESPONSE_BYTES_MAX);
        assert_eq!(table.outcome(&flooding).unwrap().result, Err(Error::AppliedWithoutResponse));
        assert_eq!(table.outcome(&quiet).unwrap().result, put(7));

        let newcomer = id(u128::MAX, 1);
        assert!(table.has_room_for(&newcomer) && table.is_new(&newcomer));
        table.record(&newcomer, Kind::Put, &large, LogIndex(3), NOW);
        assert_eq!(table.outcome(&newcomer).unwrap().result, large);
    }

    #[test]
    fn many_tenants_together_stay_within_the_limit() {
        let mut table = WriteTable::default();
        let large = put(KEPT_RESPONSE_BYTES_MAX);
        for tenant in 1..=(WRITE_TABLE_BYTES_MAX / KEPT_RESPONSE_BYTES_MAX) as u64 {
            table.record(&id(tenant.into(), tenant), Kind::Put, &large, LogIndex(tenant), NOW);
            assert!(table.bytes <= WRITE_TABLE_BYTES_MAX);
        }
        assert!(!table.is_new(&id(1, 1)));
    }
}
