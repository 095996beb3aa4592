//! Everything that carries one instance id: `instance`.

use clap::{Args, Subcommand};
use folkmoot_client::unstable::decode::Process;
use folkmoot_oncall::Scope;
use folkmoot_oncall::instance::{Activity, Holding, Reader, Registration};
use serde_json::json;
use tokio::time::Instant;

use crate::context::Context;
use crate::failure::{Failure, Result};
use crate::output::{Printer, list, note};

/// Show what one instance of an application is doing
#[derive(Args)]
#[command(after_help = "Examples:\n  folkmoot instance show catalog-1")]
pub struct InstanceArgs {
    #[command(subcommand)]
    command: InstanceCommand,
    /// Prefix that the instance adds to all keys
    #[arg(long, global = true, value_name = "PREFIX", default_value = "", hide_default_value = true)]
    key_prefix: String,
}

#[derive(Subcommand)]
enum InstanceCommand {
    /// Show an instance's registrations, workers, leaderships, locks, running jobs and releases
    ///
    /// Searches the keys that you may read for up to --command-timeout, and says what it had to leave out.
    /// Exits with 1 if it finds nothing.
    #[command(after_help = "\
Examples:
  folkmoot instance show catalog-1
  folkmoot instance show catalog-1 -w json | jq '.holdings[].name'")]
    Show {
        /// The instance id, as in `registry list SERVICE`, or INSTANCE:PID, as in `locks`
        id: String,
    },
}

impl InstanceArgs {
    pub(super) async fn run(self, context: &Context) -> Result<()> {
        let InstanceCommand::Show { id: given } = self.command;
        let mut id = given.clone();
        let store = context.store().await?.namespace(&self.key_prefix);
        let scope = Scope::of(&store).await?;
        let deadline = || Instant::now() + context.connect.command_timeout;

        let mut activity = Activity::read(&store, &scope, &id, deadline()).await?;
        // Other commands print `instance:pid`, but an id may have that form too.
        if activity.is_empty()
            && let Some(process) = Process::parse(id.as_bytes())
        {
            id = process.instance;
            activity = Activity::read(&store, &scope, &id, deadline()).await?;
        }

        activity.gaps.iter().for_each(|gap| note(gap));
        if activity.is_empty() {
            let text = if activity.gaps.is_empty() {
                "instance not found, `folkmoot events` shows whether it has ended"
            } else {
                "instance not found, but the search was incomplete"
            };
            return Err(Failure::new(format!("{text}; id={given:?}{}", store.environment_field())));
        }
        if let Some(other) =
            activity.registrations.iter().find(|entry| entry.instance != id && !entry.has_generated_id())
        {
            let text = "this id names a registration, show its instance for the rest";
            note(&format!("{text}; instance={:?}", other.instance));
        }
        context.printer.print(|| tables(context.printer, &activity), || json!(activity))
    }
}

fn tables(printer: Printer, Activity { registrations, holdings, readers, .. }: &Activity) -> Vec<u8> {
    let mut tables = vec![
        printer.draw(
            ["SERVICE", "ID", "INSTANCE", "ADDRESS", "VERSION", "HEALTH", "REASON"],
            registrations.iter().map(registration_row),
        ),
        printer.draw(["WORKER OF", "PID", "HEALTH", "REASON"], registrations.iter().flat_map(worker_rows)),
        printer.draw(["HOLDS", "KIND", "PID", "SINCE", "TOKEN"], holdings.iter().map(holding_row)),
        printer.draw(["CONFIG", "PID", "RELEASE", "STATE", "REASON"], readers.iter().map(reader_row)),
    ];
    tables.retain(|table| !table.is_empty());
    tables.join(&b'\n')
}

fn registration_row(registration: &Registration) -> [String; 7] {
    [
        registration.service.full_name(),
        registration.id.clone(),
        registration.instance.clone(),
        registration.address.clone(),
        list::short(&registration.version),
        format!("{:?}", registration.health).to_uppercase(),
        registration.reason.clone(),
    ]
}

fn worker_rows(registration: &Registration) -> impl Iterator<Item = [String; 4]> {
    registration.workers.iter().map(|worker| {
        let health = format!("{:?}", worker.health).to_uppercase();
        [registration.service.full_name(), worker.pid.to_string(), health, worker.reason.clone()]
    })
}

fn holding_row(Holding { kind, name, pid, since_ms, token }: &Holding) -> [String; 5] {
    [name.clone(), kind.clone(), pid.to_string(), list::time(*since_ms), token.to_string()]
}

fn reader_row(Reader { namespace, pid, release, state, reason }: &Reader) -> [String; 5] {
    let pid = pid.map(|pid| pid.to_string()).unwrap_or_default();
    let release = if *release == 0 { String::new() } else { release.to_string() };
    [namespace.clone(), pid, release, format!("{state:?}").to_lowercase(), reason.clone()]
}
