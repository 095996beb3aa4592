//! The current load: `top`.

use std::time::Duration;

use clap::Args;
use folkmoot_client::Activity;
use futures_util::future::join_all;
use serde_json::json;

use super::endpoint::{Scope, endpoints};
use crate::context::Context;
use crate::failure::{EXIT_FAILURE, Failure, Result};
use crate::output::{Printer, note, plain};
use crate::values::duration;

const DURATION_MIN: Duration = Duration::from_millis(1);
const CLIENT_TITLES: [&str; 8] =
    ["ENDPOINT", "CLIENT", "USER", "CALLS/S", "IN/S", "OUT/S", "CONNECTIONS", "WATCHES"];
const PREFIX_TITLES: [&str; 5] = ["ENDPOINT", "PREFIX", "READS/S", "WRITES/S", "WRITTEN/S"];

/// Measure the busiest clients and key prefixes of each endpoint
///
/// Needs the role root. Not available on etcd. Tables show rates, JSON the counts.
#[derive(Args)]
#[command(after_help = "\
Examples:
  folkmoot top
  folkmoot top --cluster --duration 30s            all members, for longer")]
pub struct TopArgs {
    /// Length of the measurement, up to 1m (experimental)
    #[arg(long, value_name = "DURATION", default_value = "2s", value_parser = duration)]
    duration: Duration,
    /// Number of clients and of prefixes for each endpoint, up to 100
    #[arg(long, value_name = "N", default_value_t = 10)]
    limit: usize,
    /// Use the client URLs of all members instead of --endpoints
    #[arg(long)]
    cluster: bool,
}

impl TopArgs {
    pub(super) async fn run(self, context: &Context) -> Result<()> {
        let endpoints = endpoints(context, Scope::from_flag(self.cluster)).await?;
        let duration = self.duration.max(DURATION_MIN);
        let measure = async |endpoint: &String| {
            Ok::<_, Failure>(context.member(endpoint).await?.top(endpoint, duration).await?)
        };
        let results = join_all(endpoints.iter().map(measure)).await;

        let mut measured = Vec::new();
        for (endpoint, result) in endpoints.iter().zip(results) {
            match result {
                Ok(mut activity) => {
                    activity.clients.truncate(self.limit);
                    activity.prefixes.truncate(self.limit);
                    measured.push((endpoint.clone(), activity));
                }
                Err(failure) => note(&format!("{endpoint}: {}", failure.message())),
            }
        }

        let seconds = duration.as_secs_f64();
        let document = |(endpoint, activity): &(String, Activity)| {
            let Activity { clients, prefixes } = activity;
            json!({ "endpoint": endpoint, "seconds": seconds, "clients": clients, "prefixes": prefixes })
        };
        let printer = context.printer;
        printer.print(|| tables(printer, &measured, seconds), || measured.iter().map(document).collect())?;
        if measured.len() == endpoints.len() { Ok(()) } else { Err(Failure::silent(EXIT_FAILURE)) }
    }
}

fn tables(printer: Printer, measured: &[(String, Activity)], seconds: f64) -> Vec<u8> {
    let rate = |count: i64| format!("{:.1}", count as f64 / seconds);
    let size = |bytes: i64| plain::size((bytes as f64 / seconds) as u64);

    let mut clients = Vec::new();
    let mut prefixes = Vec::new();
    for (endpoint, activity) in measured {
        clients.extend(activity.clients.iter().map(|client| {
            [
                endpoint.clone(),
                client.address.clone(),
                client.user.clone(),
                rate(client.calls),
                size(client.received_bytes),
                size(client.sent_bytes),
                client.connections.to_string(),
                client.watches.to_string(),
            ]
        }));
        prefixes.extend(activity.prefixes.iter().map(|row| {
            [endpoint.clone(), row.prefix.clone(), rate(row.reads), rate(row.writes), size(row.written_bytes)]
        }));
    }

    [printer.draw(CLIENT_TITLES, clients), printer.draw(PREFIX_TITLES, prefixes)].join(&b'\n')
}
