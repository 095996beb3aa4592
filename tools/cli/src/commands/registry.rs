//! The service registry: `registry register`, `list`, `watch`, `drain`, `maintenance` and `expect`.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};
use folkmoot_agent::checks::exit_reason;
use folkmoot_client::recipes::registry::{
    Health, Instance, OnConflict, Registration, RegistrationEvent, Registry, ServiceEvent, Subscription,
};
use folkmoot_client::unstable::registry::{HostMaintenance, MaintenanceRequest, ServiceSummary};
use folkmoot_oncall::{Subject, notes};
use serde_json::{Value, json as value};

use super::health_check::HealthCheckArgs;
use super::lock::release_in_time;
use super::service_access::AddArgs;
use super::service_delete::DeleteArgs;
use super::service_show::ShowArgs;
use crate::child::{ChildArgs, Running, outcome};
use crate::context::Context;
use crate::failure::{Failure, Result};
use crate::output::list::{Cell, toned};
use crate::output::style::Tone;
use crate::output::{list, log_warnings, note, note_empty, note_with_environment, plain};
use crate::signals::StopRequests;
use crate::values::duration_or_zero;

const SERVICE_TITLES: [&str; 9] =
    ["NAMESPACE", "SERVICE", "INSTANCES", "UP", "DEGRADED", "DOWN", "PAUSED", "VERSIONS", "ZONES"];
const INSTANCE_TITLES: [&str; 9] =
    ["ID", "ADDRESS", "HEALTH", "WEIGHT", "ZONE", "VERSION", "ATTRIBUTES", "SINCE", "REASON"];

/// Show, add, drain and retire services
///
/// `service` and `registry` are two names for this command.
#[derive(Args)]
pub struct RegistryArgs {
    #[command(subcommand)]
    command: RegistryCommand,
    /// Registry namespace of the services
    ///
    /// go-zero:, kratos-grpc: and kratos-http: contain the instances of those frameworks, and are read-only. A key
    /// prefix may follow the colon.
    #[arg(long, global = true, value_name = "NAMESPACE", default_value = "default")]
    namespace: String,
}

#[derive(Subcommand)]
enum RegistryCommand {
    Show(ShowArgs),
    Add(AddArgs),
    Delete(DeleteArgs),
    Register(Box<RegisterArgs>),
    /// List the services with the health of their instances, or the instances of one service
    ///
    /// DOWN includes the instances that are starting. PAUSED are those that are draining or in maintenance.
    /// An instance that is not up has the start of its state in SINCE, and the cause in REASON.
    /// Invalid records are skipped and reported on standard error.
    #[command(after_help = "\
Examples:
  folkmoot registry list
  folkmoot registry list -A                        of all namespaces
  folkmoot registry list api
  folkmoot registry list api --namespace payments
  folkmoot registry list user.rpc --namespace go-zero:
  folkmoot registry list api -w json | jq -r '.[].addr'")]
    List {
        /// Service
        service: Option<String>,
        /// List the services of all registry namespaces, except those of go-zero and Kratos
        #[arg(short = 'A', long, conflicts_with_all = ["service", "namespace"])]
        all_namespaces: bool,
    },
    /// Print the instances of a service, and each change, until Ctrl-C
    ///
    /// Each line begins with added, updated or removed, followed by the instance. While the store is
    /// unreachable, the last known instances remain valid.
    #[command(after_help = "\
Examples:
  folkmoot registry watch api
  folkmoot registry watch api -w json              as JSON, one per line")]
    Watch {
        /// Service
        service: String,
    },
    /// Drain instances: keep them registered, send them no new requests
    ///
    /// Works for instances of any client, and covers all their workers. They remain drained until you use
    /// --undo, even if they restart within five minutes. The list of services counts them as PAUSED.
    #[command(after_help = "\
Examples:
  folkmoot registry drain api a
  folkmoot registry drain api a --undo             sends requests again
  folkmoot registry list api -w json | jq -r '.[].id' |
    xargs folkmoot registry drain api              all instances")]
    Drain {
        /// Service
        service: String,
        /// Instance IDs
        #[arg(value_name = "ID", required = true)]
        ids: Vec<String>,
        /// End the drain; an instance whose check fails stays down
        #[arg(long)]
        undo: bool,
    },
    /// Change the share of requests that an instance gets, until it restarts (experimental)
    #[command(after_help = "\
Examples:
  folkmoot service weigh api a 10                  a tenth of the default")]
    Weigh {
        /// Service
        service: String,
        /// Instance ID
        id: String,
        /// New weight; 0 receives no requests
        #[arg(value_name = "N")]
        weight: u32,
    },
    /// Take a host's instances out of load balancing (experimental)
    ///
    /// Waits until the agent has confirmed it. The maintenance lasts until you use --undo, also across a
    /// reboot. Instances that an SDK has registered need `registry drain`.
    #[command(after_help = "\
Examples:
  folkmoot registry maintenance web-1 --reason reboot
  folkmoot registry maintenance web-1 --undo")]
    Maintenance {
        /// Host, as in the --node of its agent
        host: String,
        /// Reason that its instances show
        #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
        reason: String,
        /// End the maintenance
        #[arg(long, conflicts_with = "reason")]
        undo: bool,
    },
    /// Declare the least number of healthy instances; fewer are a problem
    ///
    /// `folkmoot problems` then reports the service also after an orderly shutdown, after a compaction, and
    /// on etcd. Instances that are up or degraded count as healthy.
    #[command(after_help = "\
Examples:
  folkmoot registry expect api --min 2
  folkmoot registry expect api --min 0             removes the declaration")]
    Expect {
        /// Service
        service: String,
        /// Least number of healthy instances; 0 removes the declaration
        #[arg(long, value_name = "N")]
        min: u32,
    },
}

/// Register an instance of a service until Ctrl-C, or while a command runs
///
/// The instance remains registered when the store restarts. On Ctrl-C or SIGTERM it is drained: clients
/// send it no new requests and get the time of --drain to notice; then the command is stopped and the
/// instance deregistered. A second signal ends the wait. If the command fails by itself, the instance is
/// marked as DOWN with the exit status before it is removed, so that its end counts as a crash.
///
/// If the store is unavailable, the command starts after --command-timeout, and the instance is registered
/// once the store is back.
#[derive(Args)]
#[command(after_help = "\
Examples:
  folkmoot registry register api 10.0.0.7:8080     until Ctrl-C
  folkmoot registry register api 10.0.0.7:8080 -- ./api --port 8080
                                                   while the command runs
  folkmoot registry register api 10.0.0.7:8080 --check-http /health
                                                   up while the check passes
  folkmoot registry register api 10.0.0.7:8080 --zone a --weight 50 \\
    --attr colour=green --port metrics=9090        with attributes")]
struct RegisterArgs {
    /// Service
    service: String,
    /// Address of the instance
    #[arg(value_name = "HOST:PORT")]
    address: String,
    /// Command to run while registered, with its arguments, after --
    #[arg(last = true)]
    command: Vec<OsString>,
    /// Instance ID, unique within the service [default: FOLKMOOT_INSTANCE_ID, or generated from the host name and port]
    #[arg(long, default_value = "", hide_default_value = true)]
    id: String,
    /// Weight in load balancing; 0 receives no requests
    #[arg(long, value_name = "N", default_value_t = 100)]
    weight: u32,
    /// Zone of the instance; clients prefer instances of their own zone
    #[arg(long, default_value = "", hide_default_value = true)]
    zone: String,
    /// Version of the service
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
    version: String,
    /// Attribute of the instance; may be repeated
    #[arg(long = "attr", value_name = "NAME=VALUE", value_parser = attribute)]
    attributes: Vec<(String, String)>,
    /// Tag of the instance; may be repeated
    #[arg(long = "tag", value_name = "TAG")]
    tags: Vec<String>,
    /// Additional port; may be repeated (experimental)
    #[arg(long = "port", value_name = "NAME=PORT", value_parser = named_port)]
    ports: Vec<(String, u16)>,
    /// Action if the ID is registered with another address (experimental)
    #[arg(long, value_name = "ACTION", default_value = "fail")]
    on_conflict: Conflict,
    /// Time until the instance is removed if this process stops responding: 30s, 1m, or seconds
    #[arg(long, value_name = "TTL", default_value_t = folkmoot_client::Session::DEFAULT_TTL.as_secs(),
        value_parser = clap::value_parser!(u64).range(1..=86_400))]
    ttl: u64,
    /// Time for clients to notice the draining before the command is stopped; FOLKMOOT_DRAIN_SECONDS replaces it
    #[arg(long, value_name = "DURATION", default_value = "5s", value_parser = duration_or_zero)]
    drain: Duration,
    #[command(flatten)]
    child: ChildArgs,
    #[command(
        flatten,
        next_help_heading = "Health check (the instance is STARTING until its first success)"
    )]
    check: HealthCheckArgs,
}

#[derive(Clone, Copy, ValueEnum)]
enum Conflict {
    /// Exit with an error
    Fail,
    /// Replace the other registration
    Takeover,
    /// Always append the host and the port to the ID
    Suffix,
}

pub(super) fn attribute(text: &str) -> std::result::Result<(String, String), String> {
    match text.split_once('=') {
        Some((name, value)) if !name.is_empty() => Ok((name.to_owned(), value.to_owned())),
        _ => Err("expected a name and a value, such as colour=green".into()),
    }
}

fn named_port(text: &str) -> std::result::Result<(String, u16), String> {
    let (name, port) = attribute(text).map_err(|_| "expected a name and a port, such as metrics=9090")?;
    let port = port.parse().map_err(|_| "expected a port from 1 to 65535 after the name")?;
    Ok((name, port))
}

impl RegistryArgs {
    pub(super) fn is_long_running(&self) -> bool {
        matches!(self.command, RegistryCommand::Register(_) | RegistryCommand::Watch { .. })
    }

    pub(super) async fn run(self, context: &Context) -> Result<()> {
        let mut stop_requests = StopRequests::listen_to_all()?;
        let namespace = self.namespace;
        let registry = async { Ok::<_, Failure>(context.store().await?.registry(&namespace)) };

        match self.command {
            RegistryCommand::Add(args) => args.run(context, &namespace).await,
            RegistryCommand::Delete(args) => args.run(context, &namespace).await,
            RegistryCommand::Show(args) => args.run(context, &namespace).await,
            RegistryCommand::Register(args) => {
                let begin = async {
                    // A service may start before the store.
                    let store = if args.command.is_empty() {
                        context.store().await?
                    } else {
                        context.connect.lazy()?
                    };
                    args.open(&store.registry(&namespace)).await
                };
                let registration = tokio::select! {
                    registration = begin => registration?,
                    () = stop_requests.next() => {
                        return Err(Failure::new("interrupted before the instance was registered"));
                    }
                };
                args.keep(context, registration, &mut stop_requests).await
            }
            RegistryCommand::List { all_namespaces: true, .. } => {
                log_warnings();
                let services = context.store().await?.service_summaries().await?;
                if services.is_empty() {
                    note_with_environment("no services in any namespace");
                }
                print_services(context, &services)
            }
            RegistryCommand::List { service: None, .. } => {
                log_warnings();
                let services = registry.await?.summaries().await?;
                if services.is_empty() {
                    note_no_services(context, &namespace).await?;
                }
                print_services(context, &services)
            }
            RegistryCommand::List { service: Some(service), .. } => {
                list(context, &registry.await?, &namespace, &service).await
            }
            RegistryCommand::Drain { service, ids, undo } => {
                let health = if undo { Health::Up } else { Health::Draining };
                set_health(context, &registry.await?, &namespace, &service, &ids, health).await
            }
            RegistryCommand::Weigh { service, id, weight } => {
                let registry = registry.await?;
                registry.set_weight(&service, &id, weight).await?;
                if !registry.resolve(&service).await?.iter().any(Instance::takes_calls) {
                    note("Warning: no instance of this service gets requests now.");
                }
                let line = format!("{id} now has weight {weight}");
                context.printer.print(|| plain::lines([line]), || value!({ "id": id, "weight": weight }))
            }
            RegistryCommand::Maintenance { host, reason, undo } => {
                let maintenance = HostMaintenance::of(&context.store().await?, &namespace, &host);
                maintenance.request(&MaintenanceRequest { enable: !undo, reason }).await?;
                let line = format!("Host {host} is {}in maintenance", if undo { "not " } else { "" });
                context
                    .printer
                    .print(|| plain::lines([line]), || value!({ "host": host, "in_maintenance": !undo }))
            }
            RegistryCommand::Expect { service, min } => {
                expect(context, &Subject::in_registry(&namespace, &service), min).await
            }
            RegistryCommand::Watch { service } => {
                let follow = async { watch(context, &registry.await?, &service).await };
                tokio::select! {
                    end = follow => end,
                    () = stop_requests.next() => Ok(()),
                }
            }
        }
    }
}

impl RegisterArgs {
    /// Registers the instance. With a health check, it begins as `Starting`.
    async fn open(&self, registry: &Registry) -> Result<Registration> {
        let mut instance = Instance::new(&self.service, &self.address)
            .id(&self.id)
            .weight(self.weight)
            .zone(&self.zone)
            .version(&self.version);
        if self.check.probe(&self.address)?.is_some() {
            instance.health = Health::Starting;
        }
        instance.tags.clone_from(&self.tags);
        for (name, value) in &self.attributes {
            instance = instance.attr(name, value);
        }
        for (name, port) in &self.ports {
            instance = instance.port_named(name, *port);
        }

        let on_conflict = match self.on_conflict {
            Conflict::Fail => OnConflict::Fail,
            Conflict::Takeover => OnConflict::Takeover,
            Conflict::Suffix => OnConflict::Suffix,
        };
        let ttl = Duration::from_secs(self.ttl);
        Ok(registry.register(instance).ttl(ttl).on_conflict(on_conflict).open().await?)
    }

    /// Keeps the instance registered until this process is signalled to stop, the command exits, or another client
    /// takes the id.
    async fn keep(
        &self,
        context: &Context,
        mut registration: Registration,
        stop_requests: &mut StopRequests,
    ) -> Result<()> {
        let mut events = registration.events();
        let reason_of_loss = async {
            loop {
                match events.next().await {
                    Some(RegistrationEvent::Reregistered { epoch: 1 }) => {
                        note_with_environment("instance registered")
                    }
                    Some(RegistrationEvent::Reregistered { .. }) => {
                        note("instance registered again: its session was lost or its key deleted");
                    }
                    Some(RegistrationEvent::Conflict) => break "another client took over the id",
                    None => break "the registration ended",
                }
            }
        };
        let loss = async { Failure::new(format!("instance no longer registered: {}", reason_of_loss.await)) };

        let mut crash = None;
        let kept = async {
            if self.command.is_empty() {
                self.keep_until_stopped(context, &registration, loss, stop_requests).await
            } else {
                self.keep_while_running(&registration, loss, stop_requests, &mut crash).await
            }
        };
        let probe = self.check.probe(&self.address)?;
        let outcome = tokio::select! {
            outcome = kept => outcome,
            never = self.check.run(probe, &registration) => match never {},
        };

        let release = async {
            match crash {
                Some(reason) => registration.fail(&reason).await,
                None => registration.deregister().await,
            }
        };
        let released = release_in_time(context, "the registration", release).await;
        outcome.and(released)
    }

    /// Prints the instance id, and drains the instance after a stop request. Fails if the registration is lost first.
    async fn keep_until_stopped(
        &self,
        context: &Context,
        registration: &Registration,
        loss: impl Future<Output = Failure>,
        stop_requests: &mut StopRequests,
    ) -> Result<()> {
        let id = registration.id();
        context.printer.print(|| plain::lines([id]), || value!({ "service": self.service, "id": id }))?;

        tokio::select! {
            () = stop_requests.next() => self.drain(registration, stop_requests).await,
            failure = loss => Err(failure),
        }
    }

    /// Runs the command, and returns its outcome. A stop request drains the instance and then stops the command. If the
    /// registration is lost, the command is stopped without a drain. `crash` receives the reason if the command
    /// fails by itself.
    async fn keep_while_running(
        &self,
        registration: &Registration,
        loss: impl Future<Output = Failure>,
        stop_requests: &mut StopRequests,
        crash: &mut Option<String>,
    ) -> Result<()> {
        let mut running = Running::start(&self.command, [])
            .inspect_err(|_| *crash = Some("command could not be started".to_owned()))?;
        tokio::select! {
            // A supervisor may signal the command too, whose end is then no crash.
            biased;
            () = stop_requests.next() => {
                tokio::select! {
                    drained = self.drain(registration, stop_requests) => drained?,
                    // The command may have received the signal too.
                    _ = running.wait() => {}
                }
                outcome(running.stop(self.child.kill_after).await?)
            }
            status = running.wait() => {
                let status = status?;
                *crash = (!status.success()).then(|| exit_reason(status));
                outcome(status)
            }
            failure = loss => {
                running.stop(self.child.kill_after).await?;
                Err(failure)
            }
        }
    }

    /// Marks the instance as draining, and waits for `--drain` or for another stop request.
    async fn drain(&self, registration: &Registration, stop_requests: &mut StopRequests) -> Result<()> {
        tokio::select! {
            drained = registration.drain(self.drain) => Ok(drained?),
            () = stop_requests.next() => Ok(()),
        }
    }
}

/// Sets the health of each instance, and prints the health that it then has.
async fn set_health(
    context: &Context,
    registry: &Registry,
    namespace: &str,
    service: &str,
    ids: &[String],
    wanted: Health,
) -> Result<()> {
    for id in ids {
        registry.set_health(service, id, wanted).await.map_err(|error| match error.kind() {
            folkmoot_client::ErrorKind::NotFound => Failure::new(format!("{error} namespace={namespace:?}")),
            _ => error.into(),
        })?;

        // After a drain, an instance has the health that it reports itself, or none while it restarts.
        let mut health = Some(wanted);
        if wanted == Health::Up {
            let instances = registry.resolve(service).await?;
            health = instances.iter().find(|instance| instance.id == *id).map(|instance| instance.health);
        }

        if wanted == Health::Up && health == Some(Health::Maintenance) {
            note(
                "the instance stays out, because its agent has it in maintenance; for a whole host, run \
                  folkmoot registry maintenance HOST --undo",
            );
        }

        let word = match health {
            Some(health) => format!("{health:?}").to_lowercase(),
            None => "not registered, and no longer drained".to_owned(),
        };
        let document = || value!({ "id": id, "health": health });
        context.printer.print(|| plain::lines([format!("{id} is {word}")]), document)?;
    }
    Ok(())
}

async fn expect(context: &Context, service: &Subject, minimum: u32) -> Result<()> {
    notes::expect(&context.store().await?, service, Some(minimum)).await?;
    let line = match minimum {
        0 => format!("Minimum of {service} removed"),
        _ => format!("Minimum of {service} set to {minimum}"),
    };
    let document = || value!({ "namespace": service.namespace, "service": service.name, "min": minimum });
    context.printer.print(|| plain::lines([line]), document)
}

/// Returns the number of invalid records so far, and prints it if it exceeds `reported`.
fn note_skipped(subscription: &Subscription, reported: u64) -> u64 {
    let skipped = subscription.skipped();
    if skipped > reported && subscription.is_partial() {
        note(&format!(
            "instances are missing for lack of room, raise FOLKMOOT_MAX_VIEW_BYTES; count={skipped}"
        ));
    } else if skipped > reported {
        note(&format!("invalid instance records skipped; count={skipped}"));
    }
    skipped
}

fn print_services(context: &Context, services: &[ServiceSummary]) -> Result<()> {
    let labels = |labels: &BTreeSet<String>| list::short(&Vec::from_iter(labels.iter().cloned()).join(","));
    let row = |service: &ServiceSummary| {
        [
            service.namespace.clone(),
            service.name.clone(),
            service.instances.to_string(),
            service.health.up.to_string(),
            service.health.degraded.to_string(),
            service.health.down.to_string(),
            service.health.paused.to_string(),
            labels(&service.versions),
            labels(&service.zones),
        ]
    };
    let cells = |service: &ServiceSummary| {
        let [up, degraded, down] = [3, 4, 5];
        let health = service.health;
        let tones = [
            (up, if health.up + health.degraded > 0 { Tone::Good } else { Tone::Bad }),
            (degraded, Tone::Warning.when(health.degraded > 0)),
            (down, Tone::Bad.when(health.down > 0)),
        ];
        toned(row(service), &tones)
    };
    context.printer.print_list(SERVICE_TITLES, services.iter().map(cells), || value!(services))
}

/// Returns an instance as one line of text.
fn line(instance: &Instance) -> String {
    let [fields @ .., _since, reason] = instance_row(instance);
    let line = fields.join(", ");
    list::printable(&if reason.is_empty() { line } else { format!("{line}, {reason}") })
}

fn instance_row(instance: &Instance) -> [String; 9] {
    let shows_since = instance.health != Health::Up && instance.since_ms != 0;
    let health = document(instance)["health"].as_str().unwrap_or_default().to_owned();
    let attributes = instance.attrs.iter().map(|(name, value)| format!("{name}={value}"));
    let attributes: Vec<_> = attributes.chain(instance.tags.iter().cloned()).collect();

    [
        instance.id.clone(),
        instance.addr(),
        health,
        instance.weight.to_string(),
        instance.zone.clone(),
        instance.version.clone(),
        attributes.join(" "),
        list::time(shows_since.then_some(instance.since_ms)),
        instance.reason.clone(),
    ]
}

pub(super) fn instance_cells(instance: &Instance) -> [Cell; 9] {
    const HEALTH: usize = 2;
    let tone = match instance.health {
        Health::Up => Tone::Good,
        Health::Down => Tone::Bad,
        Health::Starting | Health::Degraded | Health::Draining | Health::Maintenance => Tone::Warning,
    };
    toned(instance_row(instance), &[(HEALTH, tone)])
}

/// Returns an instance as JSON: the stored fields, and the address as one string.
pub(super) fn document(instance: &Instance) -> Value {
    let mut document = value!(instance);
    document["reason"] = instance.reason.as_str().into();
    document["host"] = instance.host.as_str().into();
    document["addr"] = instance.addr().into();
    document
}

fn documents(instances: &[Instance]) -> Value {
    instances.iter().map(document).collect()
}

async fn note_no_services(context: &Context, namespace: &str) -> Result<()> {
    let mut namespaces = context.store().await?.folders("services/").await;
    if let Ok(names) = &mut namespaces {
        // These hold the records of agents, and no services.
        names.retain(|name| Subject::namespace_of_hosts(name).is_none());
    }
    note_empty(&format!("no services in {namespace:?}"), "namespaces", namespaces);
    Ok(())
}

async fn list(context: &Context, registry: &Registry, namespace: &str, service: &str) -> Result<()> {
    let subscription = registry.subscribe_registered(service).await?;
    let instances = subscription.instances();
    let already_reported = 0;
    note_skipped(&subscription, already_reported);

    if instances.is_empty() {
        // The names are only a hint, and take long in a large registry.
        let fact = format!("no instances of {service:?}");
        match tokio::time::timeout(context.connect.command_timeout, registry.services()).await {
            Ok(Ok(names)) if names.is_empty() => note_no_services(context, namespace).await?,
            Ok(names) => note_empty(&fact, "services", names),
            Err(_) => note_with_environment(&fact),
        }
        note("the argument is a service; -n NAMESPACE selects a namespace, and -A lists all");
    }

    context
        .printer
        .print_list(INSTANCE_TITLES, instances.iter().map(instance_cells), || documents(&instances))
}

async fn watch(context: &Context, registry: &Registry, service: &str) -> Result<()> {
    let mut subscription = registry.subscribe(service).await?;
    let mut reported_skips = 0;
    loop {
        let event = subscription.next().await?;
        reported_skips = note_skipped(&subscription, reported_skips);
        match &event {
            ServiceEvent::Stale if !context.printer.is_json() => {
                note("cannot read the store, instances may be stale");
            }
            ServiceEvent::Fresh if !context.printer.is_json() => note("store readable again"),
            event => context.printer.print(|| lines(event), || event_document(event))?,
        }
    }
}

fn lines(event: &ServiceEvent) -> Vec<u8> {
    let each = |word: &'static str, instances: &[Instance]| {
        plain::lines(instances.iter().map(|instance| format!("{word} {}", line(instance))))
    };
    match event {
        ServiceEvent::Snapshot { instances, .. } => each("added", instances),
        ServiceEvent::Delta { added, updated, removed, .. } => {
            [each("added", added), each("updated", updated), each("removed", removed)].concat()
        }
        ServiceEvent::Stale | ServiceEvent::Fresh => Vec::new(),
    }
}

fn event_document(event: &ServiceEvent) -> Value {
    match event {
        ServiceEvent::Snapshot { instances, revision } => {
            value!({ "event": "snapshot", "revision": revision, "instances": documents(instances) })
        }
        ServiceEvent::Delta { added, updated, removed, revision, resync } => value!({
            "event": "delta",
            "revision": revision,
            "resync": resync,
            "added": documents(added),
            "updated": documents(updated),
            "removed": documents(removed),
        }),
        ServiceEvent::Stale => value!({ "event": "stale" }),
        ServiceEvent::Fresh => value!({ "event": "fresh" }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_instance_is_printed_on_one_line() {
        let instance = Instance::new("api", "[::1]:80").id("a").weight(7).zone("z").attr("colour", "green");
        assert_eq!(line(&instance), "a, [::1]:80, UP, 7, z, , colour=green");
        assert_eq!(document(&instance)["addr"], "[::1]:80");
        assert_eq!(document(&instance)["host"], "::1");
    }

    #[test]
    fn names_and_values_are_separated_at_the_first_equals_sign() {
        assert_eq!(attribute("a=b=c"), Ok(("a".into(), "b=c".into())));
        attribute("=b").expect_err("has no name");
        assert_eq!(named_port("http=80"), Ok(("http".into(), 80)));
        assert!(named_port("http=65536").expect_err("is not a port").contains("1 to 65535"));
    }
}
