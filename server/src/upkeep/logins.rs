//! Reports the uses of logins to the other members, and removes the logins that are abandoned or revoked.

use folkmoot_core::auth::Caller;
use folkmoot_core::codec;

use crate::member::NodeHandle;
use crate::wire::CallError;

/// Keeps a command at about 10 KB, so that applying it delays no write.
pub const UPDATES_PER_COMMAND: usize = 256;

/// Keeps the replicated logins current, until the runtime stops.
pub async fn maintain_logins(node: NodeHandle) {
    let mut is_failing = false;
    loop {
        tokio::time::sleep(node.authenticator().login_scan_interval()).await;
        // A starting member has old logins, and may not know its issuers yet.
        if !node.status().accepts_clients() {
            continue;
        }

        let outcome = report(&node).await;
        match &outcome {
            Err(error) if !is_failing => {
                tracing::warn!(?error, "cannot report the use of logins, so they may expire early; retrying");
            }
            Ok(()) if is_failing => tracing::info!("the use of logins is reported again"),
            _ => {}
        }
        is_failing = outcome.is_err();
    }
}

async fn report(node: &NodeHandle) -> Result<(), CallError> {
    let is_leader = node.status().leader() == Some(node.member_id());
    let updates = node.authenticator().login_updates(is_leader).await;
    for batch in updates.chunks(UPDATES_PER_COMMAND) {
        node.propose(&Caller::Member, codec::auth::login_updates(batch)).await?;
    }
    Ok(())
}
