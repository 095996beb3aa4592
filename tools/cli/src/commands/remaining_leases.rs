//! Lists the leases that outlast a revocation.
//!
//! A member knows only the keepalives that it has served. So a lease counts as a user's only if no member attributes it
//! to someone else, and its holder is unknown only if no member knows it.

use std::time::Duration;

use folkmoot_proto::folkmootpb::{HeldLease, RemainingAccessResponse};
use futures_util::future::join_all;
use tokio::time::{Instant, timeout};

use super::inspect::members::reach;
use crate::context::Context;
use crate::output::list::short;

/// Time to reach the members, and again for their lists. The revocation waits meanwhile.
const MEMBER_TIMEOUT: Duration = Duration::from_secs(2);

/// The leases that a command lists.
#[derive(Default)]
pub struct RemainingLeases {
    leases: Vec<HeldLease>,
    /// Upper bound for the leases that didn't fit in the responses.
    unlisted: u64,
    /// Whether some member hasn't been heard.
    is_unconfirmed: bool,
    revoked_lease_ttl: i64,
}

impl RemainingLeases {
    /// Adds the leases in one member's response.
    pub fn add(&mut self, access: RemainingAccessResponse) {
        self.revoked_lease_ttl = access.revoked_lease_ttl;
        self.unlisted += access.lease_count.saturating_sub(access.leases.len() as u64);
        for lease in access.leases {
            if !self.leases.iter().any(|listed| listed.id == lease.id) {
                self.leases.push(lease);
            }
        }
    }

    /// Like [`Self::add`], but leaves out the leases that another member doesn't list for `user`.
    pub async fn add_confirmed(
        &mut self,
        context: &Context,
        user: &str,
        mut access: RemainingAccessResponse,
    ) {
        if !access.leases.is_empty() {
            for response in ask_members(context, user).await {
                match response {
                    Some(other) => merge(&mut access, &other),
                    None => self.is_unconfirmed = true,
                }
            }
        }
        self.add(access);
    }

    /// Returns the text. `are_shortened` says that the known holders are revoked API tokens.
    pub fn lines(&self, are_shortened: bool) -> Vec<String> {
        let (unknown, known): (Vec<_>, Vec<_>) =
            self.leases.iter().partition(|lease| lease.holder.is_empty());
        let mut lines = Vec::new();
        if !known.is_empty() {
            let fate = if are_shortened {
                format!(
                    "The token's leases end in {} s, unless a valid login renews them.",
                    self.revoked_lease_ttl
                )
            } else {
                "These leases keep their keys and locks for up to their TTL, unless a permitted login renews them.".into()
            };
            lines.push(format!("{fate} To end one now:"));
            lines.extend(known.into_iter().map(lease_line));
        }
        if !unknown.is_empty() {
            lines.push(
                "No member knows who holds these leases, so they keep their TTL. They may be another client's: check \
                 the keys first, with `folkmoot lease timetolive ID --keys`."
                    .into(),
            );
            lines.extend(unknown.into_iter().map(lease_line));
        }

        if self.unlisted > 0 {
            lines.push(format!("Up to {} more leases aren't listed.", self.unlisted));
        }
        if self.is_unconfirmed && !self.leases.is_empty() {
            lines.push(
                "Not every member has responded, and one of them may know another holder. Check a lease's keys before \
                 you revoke it."
                    .into(),
            );
        }
        lines
    }
}

/// Returns the response of each member, or `None` for one that gives none.
async fn ask_members(context: &Context, user: &str) -> Vec<Option<RemainingAccessResponse>> {
    let Ok((cluster, connections)) = reach(context, Instant::now() + MEMBER_TIMEOUT).await else {
        return vec![None];
    };
    // A learner serves no keepalives.
    let voters = cluster.members.iter().filter(|report| !report.member.is_learner);
    let requests = voters.map(async |report| {
        let request = connections.to(report)?.logins().remaining_access(user, false);
        timeout(MEMBER_TIMEOUT, request).await.ok()?.ok()
    });
    join_all(requests).await
}

/// Keeps the leases that both members list, with the holder that either knows.
fn merge(access: &mut RemainingAccessResponse, other: &RemainingAccessResponse) {
    let is_complete = |access: &RemainingAccessResponse| access.lease_count <= access.leases.len() as u64;
    let are_complete = is_complete(access) && is_complete(other);

    access.leases.retain_mut(|lease| {
        let Some(same) = other.leases.iter().find(|same| same.id == lease.id) else { return false };
        if lease.holder.is_empty() {
            lease.holder.clone_from(&same.holder);
        }
        true
    });
    access.lease_count =
        if are_complete { access.leases.len() as u64 } else { access.lease_count.min(other.lease_count) };
}

fn lease_line(HeldLease { id, ttl, holder, first_key, key_count }: &HeldLease) -> String {
    let holder = if holder.is_empty() { "unknown" } else { holder };
    let key = short(&String::from_utf8_lossy(first_key));
    format!("  folkmoot lease revoke {id:016x}    # holder={holder} ttl={ttl}s keys={key_count} first={key}")
}
