//! Leases: `lease grant`, `revoke`, `timetolive`, `list` and `keep-alive`.

use std::time::Duration;

use clap::{Args, Subcommand};
use folkmoot_client::{Client, ErrorKind};
use folkmoot_proto::etcdserverpb::{
    LeaseGrantRequest, LeaseRevokeRequest, LeaseStatus, LeaseTimeToLiveRequest,
};
use futures_util::future::try_join_all;

use crate::context::Context;
use crate::conventions::conventions;
use crate::failure::{EtcdExit, Failure, Result};
use crate::outages::is_outage;
use crate::output::{fields, json, note, plain};
use crate::signals::StopRequests;
use crate::values::lease_id;

/// Pause after a failed renewal, because a refused login fails at once.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Number of leases whose TTLs `lease list` requests at the same time.
const CONCURRENT_REQUESTS: usize = 64;

/// Manage leases; keys attached to a lease are deleted when it ends
#[derive(Args)]
pub struct LeaseArgs {
    #[command(subcommand)]
    command: LeaseCommand,
}

#[derive(Subcommand)]
enum LeaseCommand {
    /// Create a lease, which expires unless it is kept alive
    #[command(after_help = "\
Examples:
  folkmoot lease grant 1m                          prints the lease ID
  folkmoot put workers/a up --lease 694d77aa9e38260f
                                                   attaches a key to it
  folkmoot lease grant 1m -w json                  ID in decimal")]
    Grant {
        /// Time to live: seconds, or under the name folkmoot also 30s or 5m
        #[arg(allow_negative_numbers = true)]
        #[arg(value_parser = clap::value_parser!(i64).range(conventions().least_lease_ttl..))]
        ttl: i64,
    },
    /// Revoke a lease and delete its keys
    #[command(after_help = "\
Examples:
  folkmoot lease revoke 694d77aa9e38260f
  folkmoot lease revoke 694d77aa9e38260f -w json   with the revision")]
    Revoke {
        /// Lease ID, in hexadecimal
        #[arg(value_parser = lease_id, allow_negative_numbers = true)]
        id: i64,
    },
    /// Show the remaining TTL of a lease
    #[command(after_help = "\
Examples:
  folkmoot lease timetolive 694d77aa9e38260f
  folkmoot lease timetolive 694d77aa9e38260f --keys
                                                   with the attached keys")]
    Timetolive {
        /// Lease ID, in hexadecimal
        #[arg(value_parser = lease_id, allow_negative_numbers = true)]
        id: i64,
        /// Print the attached keys, too
        #[arg(long)]
        keys: bool,
    },
    /// List all leases with their granted and remaining TTL
    ///
    /// The table takes one request for each lease. The other formats have only the IDs, and take one request.
    #[command(after_help = "\
Examples:
  folkmoot lease list
  folkmoot lease list -w json | jq '.leases[].id'")]
    List,
    /// Keep a lease alive until Ctrl-C
    ///
    /// Continues at another member if one fails, and retries while none responds. Exits with an error if
    /// the lease expires or is revoked.
    #[command(after_help = "\
Examples:
  folkmoot lease keep-alive 694d77aa9e38260f       until Ctrl-C
  folkmoot lease keep-alive 694d77aa9e38260f --once
                                                   renews it once")]
    KeepAlive {
        /// Lease ID, in hexadecimal
        #[arg(value_parser = lease_id, allow_negative_numbers = true)]
        id: i64,
        /// Renew the lease once and exit
        #[arg(long)]
        once: bool,
    },
}

impl LeaseArgs {
    pub(super) fn is_long_running(&self) -> bool {
        matches!(self.command, LeaseCommand::KeepAlive { once: false, .. })
    }

    pub(super) async fn run(self, context: &Context) -> Result<()> {
        let with_exit = |failure: Failure| failure.with_etcd_exit_unless_usage(EtcdExit::BadConnection);
        match self.command {
            LeaseCommand::Grant { ttl } => grant(context, ttl).await,
            LeaseCommand::Revoke { id } => revoke(context, id).await,
            LeaseCommand::Timetolive { id, keys } => time_to_live(context, id, keys).await.map_err(with_exit),
            LeaseCommand::List => list(context).await.map_err(with_exit),
            LeaseCommand::KeepAlive { id, once } => keep_alive(context, id, once).await.map_err(with_exit),
        }
    }
}

async fn grant(context: &Context, ttl: i64) -> Result<()> {
    let store = context.store().await?;
    let response = store.messages().lease_grant(LeaseGrantRequest { ttl, id: 0 }).await?;
    context.printer.print_response(
        || plain::lines([format!("lease {:016x} granted with TTL({}s)", response.id, response.ttl)]),
        || fields::lease_grant(&response),
        || json::lease_grant(&response),
    )
}

async fn revoke(context: &Context, id: i64) -> Result<()> {
    let store = context.store().await?;
    let response = store.messages().lease_revoke(LeaseRevokeRequest { id }).await?;
    context.printer.print_response(
        || plain::lines([format!("lease {id:016x} revoked")]),
        || fields::header(response.header),
        || json::header_only(response.header),
    )
}

async fn time_to_live(context: &Context, id: i64, keys: bool) -> Result<()> {
    let store = context.store().await?;
    let response = store.messages().lease_time_to_live(LeaseTimeToLiveRequest { id, keys }).await?;
    context.printer.print_response(
        || plain::lease_time_to_live(&response, keys),
        || fields::lease_time_to_live(&response),
        || json::lease_time_to_live(&response),
    )
}

async fn list(context: &Context) -> Result<()> {
    let store = context.store().await?;
    let response = store.messages().lease_leases().await?;
    if context.printer.wants_own_table() {
        let rows = rows(&store, &response.leases).await?;
        return context.printer.print_table(["ID", "TTL", "REMAINING"], rows, "no lease found");
    }

    context.printer.print_response(
        || {
            let count = format!("found {} leases", response.leases.len());
            let ids = response.leases.iter().map(|lease| format!("{:016x}", lease.id));
            plain::lines(std::iter::once(count).chain(ids))
        },
        || fields::lease_list(&response),
        || json::lease_list(&response),
    )
}

/// Requests the TTL of each lease, and leaves out those that have ended meanwhile.
async fn rows(store: &Client, leases: &[LeaseStatus]) -> Result<Vec<[String; 3]>> {
    let store = store.messages();
    let request =
        |lease: &LeaseStatus| store.lease_time_to_live(LeaseTimeToLiveRequest { id: lease.id, keys: false });

    let mut rows = Vec::new();
    for batch in leases.chunks(CONCURRENT_REQUESTS) {
        let responses = try_join_all(batch.iter().map(request)).await?;
        for lease in responses.into_iter().filter(|lease| lease.ttl >= 0) {
            rows.push([
                format!("{:016x}", lease.id),
                format!("{}s", lease.granted_ttl),
                format!("{}s", lease.ttl),
            ]);
        }
    }
    Ok(rows)
}

async fn keep_alive(context: &Context, id: i64, once: bool) -> Result<()> {
    let mut stop_requests = StopRequests::listen()?;
    tokio::select! {
        end = renew(context, id, once) => end,
        () = stop_requests.next() => Ok(()),
    }
}

/// Renews the lease periodically, or a single time if `once` is set. After the first success, it keeps retrying while
/// the store is unreachable, even beyond the TTL: the lease may have survived, because a new leader resets every lease
/// to its full TTL.
async fn renew(context: &Context, id: i64, once: bool) -> Result<()> {
    let store = context.store().await?;
    let mut has_renewed = false;
    let mut is_reachable = true;
    loop {
        let response = match store.messages().lease_keep_alive(id).await {
            Ok(response) => response,
            Err(error) if error.kind() == ErrorKind::LeaseNotFound => return report_end(context, id, once),
            Err(error) if has_renewed && (error.is_retryable() || is_outage(&error)) => {
                // Each outage is noted only once.
                if is_reachable {
                    let reason = Failure::from(error);
                    note(&format!("lease {id:016x} not renewed, retrying: {}", reason.message()));
                }
                is_reachable = false;
                tokio::time::sleep(RETRY_PAUSE).await;
                continue;
            }
            Err(error) => return Err(error.into()),
        };
        has_renewed = true;
        is_reachable = true;

        context.printer.print_response(
            || plain::lines([format!("lease {id:016x} keepalived with TTL({})", response.ttl)]),
            || fields::lease_keep_alive(&response),
            || json::lease_keep_alive(&response),
        )?;
        if once {
            return Ok(());
        }
        store.until_renewal_is_due(pause(response.ttl)).await;
    }
}

/// Returns the result of `keep-alive` for a lease that has expired or was revoked. It is a failure, except under the
/// names of etcd's tools and without `--once`.
fn report_end(context: &Context, id: i64, once: bool) -> Result<()> {
    let text = format!("lease {id:016x} expired or revoked");
    if !conventions().keep_alive_ends_with_lease {
        return Err(Failure::new(text));
    }
    if once {
        return Err(Failure::new("etcdserver: requested lease not found"));
    }

    let printer = context.printer;
    if printer.is_json() || printer.is_fields() || printer.is_table() {
        return Ok(());
    }
    printer.print(|| plain::lines([format!("{text}.")]), Default::default)
}

/// Returns the time until the next renewal: a third of the TTL, so that one lost message does no harm.
fn pause(ttl_seconds: i64) -> Duration {
    let ttl_ms = ttl_seconds.max(1).unsigned_abs().saturating_mul(1000);
    Duration::from_millis(ttl_ms / 3)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lease_is_renewed_every_third_of_its_ttl() {
        assert_eq!(pause(60), Duration::from_secs(20));
        assert_eq!(pause(0), Duration::from_millis(333));
        assert_eq!(pause(-1), Duration::from_millis(333));
    }
}
