//! Discovers members and peer URLs that are not in this member's table yet.
//!
//! A joining member has no member table, and a member that was down may have missed the addition of new members. The
//! current leader may therefore be unknown to it, yet only the leader can send the missing log entries. To break this
//! cycle, the member fetches the member list from the peers it already has addresses for.
//!
//! A changed peer URL causes the same cycle, because a member responds only on connections that it dials itself. A
//! member therefore also dials the URLs at the end of its log, and those that a connected member reports as its own.

use std::collections::BTreeMap;
use std::time::Duration;

use folkmoot_core::types::{ClusterId, MemberId};
use folkmoot_peer::{ClusterInfo, MemberInfo, PeerHandle, PeerMember, PeerTls, fetch_cluster};
use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};

use super::Peers;

/// Timeout for each URL of a member.
const WITHIN: Duration = Duration::from_secs(2);
/// Pause between two lookups of unknown members.
const PAUSE: Duration = Duration::from_secs(1);
/// First byte of the message with a member's own peer URLs, which follow as lines of text.
const URLS_KIND: u8 = 129;
/// Largest number of further URLs of a member. The oldest are dropped.
const MORE_URLS_MAX: usize = 16;
/// Capacity of the queue of [`UrlEvent`]s. When it is full, events are dropped; the next connection repeats them.
pub(super) const URL_EVENTS_MAX: usize = 1024;

/// The members that this member dials and accepts connections from: everything in the local member table, plus contacts
/// (members reported by a peer).
///
/// Invariants: the local member table overrides reported contacts. A removed member is never a contact. A contact is
/// kept until it appears in the local table, because while this member catches up, it applies older versions of the
/// table that do not list the contact yet.
#[derive(Default)]
pub(super) struct AddressBook(Mutex<Addresses>);

#[derive(Default)]
struct Addresses {
    rows: Vec<PeerMember>,
    removed: Vec<MemberId>,
    others: Vec<PeerMember>,
    /// URLs that the table may get later. Each is kept until the table has it.
    more_urls: BTreeMap<MemberId, Vec<String>>,
}

impl AddressBook {
    /// Replaces the entries that come from the local member table.
    pub fn set_rows(&self, handle: &PeerHandle, rows: Vec<PeerMember>, removed: &[MemberId]) {
        let mut known = self.0.lock();
        known.rows = rows;
        known.removed = removed.to_vec();
        known.publish(handle);
    }

    /// Returns the members in the local table, followed by the reported contacts.
    fn all(&self) -> Vec<PeerMember> {
        self.0.lock().all()
    }

    /// Adds URLs that are dialled after those in the table.
    pub fn add_urls(&self, handle: &PeerHandle, member: MemberId, mut urls: Vec<String>) {
        let mut known = self.0.lock();
        let mut older = known.more_urls.remove(&member).unwrap_or_default();
        older.retain(|url| !urls.contains(url));
        urls.extend(older);
        urls.truncate(MORE_URLS_MAX);

        known.more_urls.insert(member, urls);
        known.publish(handle);
    }

    /// Adds contacts reported by another member.
    pub fn add(&self, handle: &PeerHandle, others: Vec<PeerMember>) {
        let mut known = self.0.lock();
        known.others.retain(|old| others.iter().all(|new| new.id != old.id));
        known.others.extend(others);
        known.publish(handle);
    }
}

impl Addresses {
    /// Passes all addresses to the transport. First drops the contacts (`others`) that are removed or in the member
    /// table (`rows`), and each URL in `more_urls` that its member's own entry lists by now.
    fn publish(&mut self, handle: &PeerHandle) {
        let Self { rows, removed, others, more_urls } = self;
        others.retain(|other| rows.iter().all(|row| row.id != other.id) && !removed.contains(&other.id));
        for member in rows.iter().chain(others.iter()) {
            if let Some(urls) = more_urls.get_mut(&member.id) {
                urls.retain(|url| !member.urls.contains(url));
            }
        }

        handle.set_members(self.all(), &self.removed);
    }

    /// Returns the members of the table and then the contacts, each with its further URLs appended.
    fn all(&self) -> Vec<PeerMember> {
        let mut all: Vec<_> = self.rows.iter().chain(&self.others).cloned().collect();
        for member in &mut all {
            if let Some(more_urls) = self.more_urls.get(&member.id) {
                member.urls.extend_from_slice(more_urls);
            }
        }
        all
    }
}

/// Input of [`exchange_urls`].
pub(super) enum UrlEvent {
    /// This member has connected to another one.
    Connected(MemberId),
    /// Another member has reported its peer URLs.
    Reported(MemberId, Vec<String>),
}

impl UrlEvent {
    /// Decodes a message from another member; `None` if it is of another kind.
    pub fn decode(from: MemberId, message: &[u8]) -> Option<Self> {
        let body = message.strip_prefix(&[URLS_KIND])?;
        let text = std::str::from_utf8(body).ok()?;
        let urls = text.lines().filter(|url| url.len() <= MemberInfo::TEXT_BYTES_MAX).take(MORE_URLS_MAX);
        Some(Self::Reported(from, urls.map(str::to_owned).collect()))
    }
}

/// Reports this member's peer URLs on each new connection, and records those of the others. Runs until the transport
/// shuts down.
pub(super) async fn exchange_urls(peers: Peers, me: MemberId, mut events: mpsc::Receiver<UrlEvent>) {
    while let Some(event) = events.recv().await {
        match event {
            UrlEvent::Connected(peer) => {
                // A peer that has just started shouldn't show an empty list of problems until the next round.
                peers.send_status(peer);
                if let Some(own_member) = peers.address_book.all().iter().find(|member| member.id == me) {
                    let text = own_member.urls.join("\n");
                    let message = [&[URLS_KIND], text.as_bytes()].concat();
                    peers.send(peer, message.into());
                }
            }
            UrlEvent::Reported(peer, urls) => peers.add_urls(peer, urls),
        }
    }
}

/// Looks up each unknown member that tries to connect. Runs until the transport shuts down.
pub(super) async fn run(
    peers: Peers,
    cluster_id: ClusterId,
    tls: PeerTls,
    mut unknown_members: watch::Receiver<Option<MemberId>>,
) {
    while unknown_members.changed().await.is_ok() {
        let Some(unknown_member) = *unknown_members.borrow_and_update() else { continue };
        look_up_member(&peers, cluster_id, &tls, unknown_member).await;
        tokio::time::sleep(PAUSE).await;
    }
}

/// Queries the known members in turn until one lists `unknown_member`, and adds all members of its list as contacts.
async fn look_up_member(peers: &Peers, cluster_id: ClusterId, tls: &PeerTls, unknown_member: MemberId) {
    for member in peers.address_book.all() {
        let Ok(info) = fetch_cluster(tls, &member.urls, WITHIN).await else { continue };
        if info.cluster_id == cluster_id && info.members.iter().any(|listed| listed.id == unknown_member) {
            tracing::info!(
                "remote-peer-id" = %unknown_member, "reported-by" = %member.id,
                "found a member that was added while this one was down"
            );
            peers.address_book.add(&peers.handle, peer_members(info));
            return;
        }
    }

    tracing::warn!(
        "remote-peer-id" = %unknown_member,
        "connection from a member that no known member lists; if all other members were replaced, remove \
         this one (folkmoot member remove) and add it again with an empty data directory"
    );
}

/// Converts a cluster description into contacts.
pub fn peer_members(info: ClusterInfo) -> Vec<PeerMember> {
    let contact =
        |member: MemberInfo| PeerMember { id: member.id, urls: member.peer_urls, disk_id: member.disk_id };
    info.members.into_iter().map(contact).collect()
}
