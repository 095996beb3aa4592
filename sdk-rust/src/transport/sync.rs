//! Periodic updates of the member list from the cluster.

use std::sync::Weak;
use std::time::Duration;

use folkmoot_proto::etcdserverpb as pb;
use folkmoot_proto::etcdserverpb::cluster_client::ClusterClient;

use super::call::CallOptions;
use super::connections::Connections;
use super::endpoint::{self, ConfiguredEndpoint};
use super::sockets::UnixEndpoint;
use crate::error::Result;

/// A client URL of a member.
struct MemberUrl {
    url: String,
    zone: String,
}

/// Requests the member list immediately and then at this interval, until the client is closed.
pub(crate) async fn follow(connections: Weak<Connections>, interval: Duration) {
    loop {
        let Some(strong) = connections.upgrade().filter(|connections| connections.check().is_ok()) else {
            return;
        };
        let mut closing = strong.closing();
        match members(&strong).await {
            // No member has a usable URL, so the known ones stay in use.
            Ok(members) if members.is_empty() => {}
            Ok(members) => {
                let urls: Vec<_> = members.iter().map(|member| member.url.clone()).collect();
                strong.set_members(&urls);

                let is_in_own_zone = |member: &MemberUrl| Some(&member.zone) == strong.options.zone.as_ref();
                strong.prefer(|url| members.iter().any(|member| member.url == url && is_in_own_zone(member)));
            }
            // The known members stay in use.
            Err(error) => tracing::debug!(%error, "member list could not be read"),
        }

        // Do not keep the connections alive during the pause.
        drop(strong);
        tokio::select! {
            () = tokio::time::sleep(interval) => {}
            _ = closing.changed() => return,
        }
    }
}

/// Returns the client URLs of all members, with their zones. Learners are skipped because they reject most requests.
async fn members(connections: &Connections) -> Result<Vec<MemberUrl>> {
    let rpc = |channel, request| async move { ClusterClient::new(channel).member_list(request).await };
    let message = pb::MemberListRequest { linearizable: true };
    let response: pb::MemberListResponse = connections.unary(CallOptions::read(), message, rpc).await?;

    // A client that uses TLS does not use unencrypted URLs, even if a member advertises some.
    let tls = connections.options.tls.is_some()
        || connections.options.endpoints.iter().any(ConfiguredEndpoint::is_encrypted);

    let mut urls = Vec::new();
    for member in response.members.iter().filter(|member| !member.is_learner) {
        for url in &member.client_urls {
            match endpoint::normalize(url, tls) {
                // The path is valid only on the member's machine.
                Ok(url) if UnixEndpoint::parse(&url).is_some() => {}
                Ok(url) => urls.push(MemberUrl { url, zone: member.zone.clone() }),
                Err(error) => tracing::debug!(%error, "ignored an invalid member URL"),
            }
        }
    }
    Ok(urls)
}
