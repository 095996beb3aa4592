//! Pins the bytes of log entries to their format number.

use crate::auth::{Caller, Identity, Login, LoginUpdate, Signature};
use crate::codec::auth::NewLogin;
use crate::codec::{auth, cluster, lease};
use crate::command::{Command, EntryBuilder, Kind, add_time};
use crate::format::{ENTRY_FORMAT, ENTRY_FORMAT_MIN, WRITE_ID_FORMAT};
use crate::types::{ClientId, LeaseId, LogIndex, MemberId, Term};
use crate::write_id::{Position, WriteId};

/// The checksum of [`sample_entry`] in each format. Never change a line; add one with the next number.
const CHECKSUMS: [(u64, u32); 2] = [(6, 4_036_997_905), (7, 1_584_316_724)];

/// Returns an entry with each kind and optional field of a format, and each body that is no message of etcd.
fn sample_entry(format: u64) -> Vec<u8> {
    let signature = Some(Signature { key: [1; 16], verified_at_ms: 2 });
    let login =
        Login { user: "u".into(), tenant: "t".into(), checked_at: 3, ttl_ms: 4, used_at_ms: 5, signature };
    let updates = [LoginUpdate::UsedAt(6), LoginUpdate::IdleSince(7), LoginUpdate::Revoked];
    let user = Caller::User(Identity { name: "u".into(), revision: 8, client: ClientId::from_wire(9) });
    let commands = [
        auth::login(&NewLogin { login, token_hash: [10; 32], active_until: 11, logins_max: 12 }),
        auth::login_updates(&updates.map(|update| ([13; 32], update))),
        cluster::member_disk(MemberId(14), 15),
        cluster::member_remove_for_good(MemberId(16)),
        cluster::member_promote(MemberId(17)),
        cluster::entry_format(18),
        lease::Grant { ttl: 19, id: 20, client: 21 }.command().by(Caller::Member),
        lease::expire(Term(22), &[(LeaseId::from_wire(23).unwrap(), LogIndex(24))]),
        Command { address: Some([25; 4].into()), allowance_bytes: Some(26), ..lease::revoke(27).by(user) },
    ];

    let mut entry = EntryBuilder::new(MemberId(28), 29);
    let kinds = (0..=u8::MAX).filter_map(Kind::from_number).map(|kind| Command::new(kind, ""));
    for command in commands.into_iter().chain(kinds) {
        entry.push(30, &command);
    }
    if format >= WRITE_ID_FORMAT {
        for is_skipped in [false, true] {
            let position = Position { index: LogIndex(32), revision: 33 };
            let id = WriteId { client: 34, number: 36, oldest_open: 35, position, tenant: 37, is_skipped };
            entry.push(38, &Command { id: Some(Box::new(id)), ..Command::new(Kind::Put, "") });
        }
    }
    let mut payload = entry.finish();
    add_time(&mut payload, 31);
    payload
}

#[test]
fn entries_change_only_with_a_new_format_number() {
    let formats = ENTRY_FORMAT_MIN..=ENTRY_FORMAT;
    let current: Vec<_> = formats.map(|format| (format, crc32c::crc32c(&sample_entry(format)))).collect();
    assert_eq!(current, CHECKSUMS, "see 'Change a format' in testing/README.md");
}
