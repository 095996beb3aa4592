//! Reports the API tokens that expire soon. The members decide which, so that the alert agrees.

use folkmoot_proto::etcdserverpb::TokenExpiry;

use super::{Advice, Check, Cluster, FirstStep};
use crate::text;

pub(super) fn check(cluster: &Cluster) -> Vec<Advice> {
    // Tokens are replicated, so the member that is furthest ahead speaks for all.
    let newest = cluster.statuses().max_by_key(|(_, status)| status.raft_applied_index);
    let Some(diagnostics) = newest.and_then(|(member, _)| member.diagnostics()) else { return Vec::new() };
    diagnostics.expiring_tokens.iter().map(|token| advice(token, diagnostics.time_ms)).collect()
}

fn advice(token: &TokenExpiry, now_ms: i64) -> Advice {
    let subject = match token.name.as_str() {
        "" => "an API token".to_owned(),
        name => format!("the API token {}", text::printable(name)),
    };

    let expiry_ms = token.time_seconds.saturating_mul(1000);
    let time = text::time(expiry_ms);
    let fact = if expiry_ms > now_ms {
        format!("expires at {time}, and its clients are locked out from then on")
    } else {
        format!("expired at {time}, and a client has tried to log in with it since")
    };

    let check = if token.short_lived { Check::ShortLivedToken } else { Check::TokenExpiry };
    Advice::new(check, format!("{subject} {fact}: replace it, and then revoke it"), FirstStep::TokenList)
        .with_item(&token.name)
}
