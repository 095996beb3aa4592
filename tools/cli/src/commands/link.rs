//! `link`, which copies instances between sites and Kubernetes, and `site`, which drains a whole site.

use std::path::PathBuf;
use std::time::Duration;

use clap::{ArgGroup, Args, Subcommand};
use folkmoot_client::unstable::registry::Layout;
use folkmoot_client::unstable::{GetOptions, Pages};
use folkmoot_client::{Client, Keys};
use folkmoot_kubernetes::{Access, Api, namespace_of_this_pod};
use folkmoot_link::{Direction, Kubernetes, LINKS_PREFIX, Link, Status, Trust};
use jiff::Timestamp;
use serde_json::json;

use crate::client::{ConnectOptions, PasswordOrigin, TlsFlags, split_endpoints};
use crate::context::Context;
use crate::environment;
use crate::failure::{Failure, Result};
use crate::output::{list, note, note_with_environment, plain};
use crate::signals::StopRequests;
use crate::values::duration;

const KUBERNETES: &str = "kubernetes";
const DEFAULT_NAMESPACE: &str = "default";
const EXPIRE_AFTER_MAX: Duration = Duration::from_secs(7 * 24 * 60 * 60);
const LINK_TITLES: [&str; 7] = ["NAME", "FROM", "TO", "INSTANCES", "LAG", "LEADER", "TROUBLE"];

/// Copy instances between sites and Kubernetes (experimental)
///
/// Runs until it is stopped. Start two replicas with the same flags, and they elect one of themselves.
///
/// If the source is unreachable, its copies become DEGRADED, and are removed after --expire-after. A copy is never
/// copied again, so links can run in both directions.
///
/// The source is untrusted. A link leaves out its link-local and loopback addresses, its host names and the tags that
/// configure a gateway, and reports that as a problem.
#[derive(Args)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
#[command(group(ArgGroup::new("direction").args(["from", "to"]).required(true)))]
#[command(after_help = "\
Examples:
  folkmoot link --from west.example:2379 --as west   its namespace default
  folkmoot agent --failover west                     uses these copies
  folkmoot link --from kubernetes --namespace shop --service api --as default
  folkmoot link --to kubernetes --service db --as shop
  folkmoot link list

docs/guides/sites.md and docs/guides/kubernetes-link.md are the guides.")]
pub struct LinkArgs {
    #[command(subcommand)]
    command: Option<LinkCommand>,
    /// Source: the client addresses of another Folkmoot or etcd cluster, or kubernetes
    #[arg(long, value_name = "HOST:PORT,...")]
    from: Option<String>,
    /// Publish local services as Kubernetes Services instead
    #[arg(long, value_name = "TARGET", value_parser = [KUBERNETES])]
    to: Option<String>,
    /// Namespace to read [default: default, or this pod's in Kubernetes]
    #[arg(long, value_name = "NAMESPACE")]
    namespace: Option<String>,
    /// Namespace to write; required for another cluster [default: default, or this pod's in Kubernetes]
    #[arg(long = "as", value_name = "NAMESPACE")]
    destination: Option<String>,
    /// Service to copy; may be repeated, and is required with --to
    ///
    /// Without it, a link copies all services of a cluster, or the Kubernetes Services with the label
    /// folkmoot.io/export=true.
    #[arg(long = "service", value_name = "NAME")]
    services: Vec<String>,
    /// Name that the replicas share, and that marks the copies [default: --as, from-kubernetes or to-kubernetes]
    #[arg(long, value_name = "NAME")]
    name: Option<String>,
    /// Attribute with each instance's address for outside callers, as HOST or HOST:PORT
    #[arg(long, value_name = "NAME")]
    address_attr: Option<String>,
    /// How long copies stay while the source is unreachable, or the link is down
    #[arg(long, value_name = "DURATION", default_value = "10m", value_parser = duration)]
    expire_after: Duration,

    #[command(flatten)]
    trust: TrustFlags,
    #[command(flatten)]
    source: SourceFlags,
    #[command(flatten)]
    kubernetes: KubernetesFlags,
}

#[derive(Args)]
#[group(id = "trust_flags", multiple = true, conflicts_with = "to")]
#[command(next_help_heading = "Trust in the source")]
struct TrustFlags {
    /// Copy this service's tags for Traefik and Fabio, which can claim any route; may be repeated, or be '*'
    #[arg(long, value_name = "SERVICE")]
    allow_gateway_tags: Vec<String>,
    /// Leave out the gateway tags of other services without reporting a problem
    #[arg(long)]
    ignore_gateway_tags: bool,
    /// Treat tags with this prefix as gateway tags too; may be repeated
    #[arg(long, value_name = "PREFIX")]
    gateway_tag_prefix: Vec<String>,
    /// Copy this service's host names, which can lead to any address; may be repeated, or be '*'
    #[arg(long, value_name = "SERVICE")]
    allow_host_names: Vec<String>,
}

#[derive(Args)]
#[group(id = "source_flags", multiple = true, conflicts_with_all = ["to", "kubernetes_flags"])]
#[command(next_help_heading = "The other cluster")]
struct SourceFlags {
    /// Environment to read; '' for none [default: the local one]
    #[arg(long, value_name = "NAME", value_parser = environment::parse)]
    from_environment: Option<String>,
    /// Like --cacert, for the source
    #[arg(long, value_name = "FILE")]
    from_cacert: Option<PathBuf>,
    /// Like --cert, for the source
    #[arg(long, value_name = "FILE", requires = "from_key")]
    from_cert: Option<PathBuf>,
    /// Like --key, for the source
    #[arg(long, value_name = "FILE", requires = "from_cert")]
    from_key: Option<PathBuf>,
    /// User at the source, who only needs to read the namespace
    #[arg(long, value_name = "NAME", requires = "from_password_file")]
    from_user: Option<String>,
    /// File with that user's password or token; it is read again at each login
    #[arg(long, value_name = "FILE", requires = "from_user")]
    from_password_file: Option<PathBuf>,
}

#[derive(Args)]
#[group(id = "kubernetes_flags", multiple = true)]
#[command(next_help_heading = "Kubernetes")]
struct KubernetesFlags {
    /// API server, such as https://10.0.0.1:6443, or that of kubectl proxy [default: this pod's]
    #[arg(long, value_name = "URL")]
    kubernetes_url: Option<String>,
    /// CA bundle (PEM) of that server [default: the system's]
    #[arg(long, value_name = "FILE", requires = "kubernetes_url")]
    kubernetes_cacert: Option<PathBuf>,
    /// File with a bearer token; it is read for each request
    #[arg(long, value_name = "FILE", requires = "kubernetes_url")]
    kubernetes_token_file: Option<PathBuf>,
}

#[derive(Subcommand)]
enum LinkCommand {
    /// List the links of this cluster, with their lag and failures
    #[command(after_help = "Examples:\n  folkmoot link list\n  folkmoot link list -w json")]
    List,
    /// Delete a stopped link and its copies, so that it no longer counts as down
    #[command(after_help = "Examples:\n  folkmoot link delete west")]
    Delete {
        /// Name of the link
        name: String,
    },
}

impl From<folkmoot_link::Error> for Failure {
    fn from(error: folkmoot_link::Error) -> Self {
        match error {
            folkmoot_link::Error::Store(error) => error.into(),
            other => Self::new(other.to_string()),
        }
    }
}

impl From<folkmoot_kubernetes::Error> for Failure {
    fn from(error: folkmoot_kubernetes::Error) -> Self {
        Self::new(error.to_string())
    }
}

impl LinkArgs {
    pub(super) fn is_long_running(&self) -> bool {
        self.command.is_none()
    }

    pub(super) async fn run(self, context: &Context) -> Result<()> {
        match &self.command {
            Some(LinkCommand::List) => print_links(context, &context.store().await?).await,
            Some(LinkCommand::Delete { name }) => delete(context, name).await,
            None => {
                let link = self.into_link(&context.connect)?;
                link.check().map_err(|error| Failure::usage(error.to_string()))?;
                let mut stop_requests = StopRequests::listen()?;
                Ok(link.run(stop_requests.next()).await?)
            }
        }
    }

    fn into_link(self, local: &ConnectOptions) -> Result<Link> {
        if self.expire_after > EXPIRE_AFTER_MAX {
            return Err(Failure::usage("--expire-after must be at most 7 days"));
        }
        let or_default =
            |namespace: Option<String>| namespace.unwrap_or_else(|| DEFAULT_NAMESPACE.to_owned());

        let (default_name, namespace, direction) = match self.from.as_deref() {
            None => {
                let direction = Direction::ToKubernetes(self.kubernetes.connect(self.destination)?);
                ("to-kubernetes".to_owned(), or_default(self.namespace), direction)
            }
            Some(KUBERNETES) => {
                if self.source.is_used() || self.address_attr.is_some() {
                    return Err(Failure::usage(
                        "--from kubernetes takes the flags --kubernetes-*, and neither --from-* nor --address-attr",
                    ));
                }
                let direction = Direction::FromKubernetes(self.kubernetes.connect(self.namespace)?);
                ("from-kubernetes".to_owned(), or_default(self.destination), direction)
            }
            Some(endpoints) => {
                if self.kubernetes.kubernetes_url.is_some() {
                    return Err(Failure::usage(
                        "--kubernetes-url requires --from kubernetes or --to kubernetes",
                    ));
                }
                // A default would mix the instances of a distant site with the local ones.
                let destination = self.destination.ok_or_else(|| {
                    Failure::usage("--as is required, the local namespace for the copies, such as west")
                })?;
                let source_environment =
                    self.source.from_environment.clone().unwrap_or(environment::name().into());
                let options = self.source.options(endpoints, local)?;
                let namespace = or_default(self.namespace);
                if namespace == destination
                    && source_environment == environment::name()
                    && shares_endpoint(&options, local)
                {
                    return Err(Failure::usage(
                        "a namespace can't be linked to itself, check --from and --as",
                    ));
                }
                let direction = Direction::FromCluster {
                    client: options.lazy()?.in_environment(&source_environment)?,
                    endpoints: options.endpoints,
                    namespace,
                };
                (destination.clone(), destination, direction)
            }
        };

        Ok(Link {
            name: self.name.unwrap_or(default_name),
            store: local.lazy()?,
            namespace,
            direction,
            services: self.services.into_iter().collect(),
            address_attribute: self.address_attr,
            expire_after: self.expire_after,
            trust: Trust {
                gateway_tags: self.trust.allow_gateway_tags.into_iter().collect(),
                host_names: self.trust.allow_host_names.into_iter().collect(),
                gateway_prefixes: self.trust.gateway_tag_prefix,
                ignores_gateway_tags: self.trust.ignore_gateway_tags,
            },
        })
    }
}

fn shares_endpoint(one: &ConnectOptions, other: &ConnectOptions) -> bool {
    let address = |endpoint: &String| endpoint.rsplit("://").next().map(str::to_owned);
    one.endpoints
        .iter()
        .any(|endpoint| other.endpoints.iter().map(address).any(|known| known == address(endpoint)))
}

impl SourceFlags {
    fn is_used(&self) -> bool {
        self.from_environment.is_some()
            || self.from_cacert.is_some()
            || self.from_cert.is_some()
            || self.from_user.is_some()
    }

    /// Returns the connection options of the source. It never gets the local credentials.
    fn options(self, endpoints: &str, local: &ConnectOptions) -> Result<ConnectOptions> {
        let endpoints = split_endpoints(endpoints);
        if endpoints.is_empty() {
            return Err(Failure::usage("--from is empty, expected HOST:PORT or kubernetes"));
        }
        if self.from_user.as_ref().is_some_and(|user| user.contains(':')) {
            return Err(Failure::usage(
                "--from-user takes only a name, put the password in --from-password-file",
            ));
        }

        let tls = TlsFlags {
            cacert: self.from_cacert,
            cert: self.from_cert,
            key: self.from_key,
            skip_verify: false,
            requires_tls: false,
        };
        Ok(ConnectOptions {
            endpoints,
            dial_timeout: local.dial_timeout,
            command_timeout: local.command_timeout,
            tls: tls.into_options()?,
            credentials: self.from_user.map(|user| (user, String::new())),
            password_origin: self.from_password_file.map(PasswordOrigin::File),
            login: None,
            token: None,
        })
    }
}

impl KubernetesFlags {
    fn connect(self, namespace: Option<String>) -> Result<Kubernetes> {
        if let Some(url) = self.kubernetes_url {
            let access =
                Access { url, ca_file: self.kubernetes_cacert, token_file: self.kubernetes_token_file };
            let namespace = namespace.unwrap_or_else(|| DEFAULT_NAMESPACE.to_owned());
            return Ok(Kubernetes { api: Api::new(&access)?, identities: vec![access.url], namespace });
        }

        let access = Access::of_this_pod()
            .ok_or_else(|| Failure::usage("this process isn't in a pod, so set --kubernetes-url"))?;
        let api = Api::new(&access)?;
        let namespace = namespace.map_or_else(namespace_of_this_pod, Ok)?;

        // Pods of all clusters know their API server by the same address, so its CA certificates identify it.
        let bundle = std::fs::read_to_string(access.ca_file.unwrap_or_default())?;
        let certificates = bundle.split("-----BEGIN").map(str::trim).filter(|part| !part.is_empty());
        Ok(Kubernetes { api, identities: certificates.map(str::to_owned).collect(), namespace })
    }
}

async fn print_links(context: &Context, store: &Client) -> Result<()> {
    let mut links = Vec::new();
    let mut pages = Pages::new(store, Keys::prefix(LINKS_PREFIX), GetOptions::default());
    while let Some(page) = pages.next().await? {
        for kv in &page.kvs {
            let Some(name) = Status::name_of(&kv.key) else { continue };
            match Status::read(kv) {
                Some(status) => links.push((name.to_owned(), status)),
                None => note(&format!("status of a link is damaged name={name}")),
            }
        }
    }
    if links.is_empty() {
        note_with_environment("no links, `folkmoot link --help` shows how to start one");
    }

    let now_ms = Timestamp::now().as_millisecond();
    let row = |(name, status): &(String, Status)| {
        let trouble = match (&status.failure, &status.omission) {
            _ if status.is_silent(now_ms) => format!("down since {}", list::time(Some(status.reported_ms))),
            (Some(failure), _) => failure.clone(),
            (None, Some(omission)) => format!("{} left out, such as {}", omission.count, omission.example),
            (None, None) => String::new(),
        };
        let Status { source, destination, instances, leader, .. } = status.clone();
        let lag = format!("{}s", status.lag(now_ms).as_secs());
        [name.clone(), source, destination, instances.to_string(), lag, leader, trouble]
    };
    let document = |(name, status): &(String, Status)| {
        json!({
            "name": name, "from": status.source, "to": status.destination, "instances": status.instances,
            "lag_ms": status.lag(now_ms).as_millis() as u64, "leader": status.leader,
            "is_down": status.is_silent(now_ms), "reported_ms": status.reported_ms,
            "failure": status.failure, "omission": status.omission,
        })
    };
    let documents = || json!({"links": Vec::from_iter(links.iter().map(document))});
    context.printer.print_list(LINK_TITLES, links.iter().map(row), documents)
}

async fn delete(context: &Context, name: &str) -> Result<()> {
    let status = folkmoot_link::delete(&context.store().await?, name).await?;
    match status {
        None => note(
            "its status was damaged, so its copies are unknown; those in this store expire with their lease",
        ),
        Some(Status { namespace: None, id, .. }) => {
            note(&format!(
                "its Services remain, delete them with: kubectl delete service -A -l folkmoot.io/link-id={id}"
            ));
        }
        Some(_) => {}
    }
    context.printer.confirm(|| plain::lines([format!("Link {name} deleted")]), || json!({"deleted": name}))
}

/// Send the calls of a whole site to other sites (experimental)
#[derive(Args)]
#[command(after_help = "\
Examples:
  folkmoot site drain
  folkmoot site status
  folkmoot site drain --undo")]
pub struct SiteArgs {
    #[command(subcommand)]
    command: SiteCommand,
    /// Namespace of the site's instances, or of the copies of another site
    #[arg(long, global = true, value_name = "NAMESPACE", default_value = DEFAULT_NAMESPACE)]
    namespace: String,
}

#[derive(Subcommand)]
enum SiteCommand {
    /// Make this site the last choice for all its services
    ///
    /// Agents with --failover move to the next site, and links mark their copies of this site as DEGRADED. A service
    /// that no other site can serve stays here. SDKs and agents without --failover keep calling this site.
    #[command(after_help = "\
Examples:
  folkmoot site drain
  folkmoot site drain --undo                       after --failback-delay
  folkmoot site drain --namespace west             avoids another site")]
    Drain {
        /// End the drain
        #[arg(long)]
        undo: bool,
    },
    /// Print whether this site is drained
    #[command(after_help = "Examples:\n  folkmoot site status")]
    Status,
}

impl SiteArgs {
    pub(super) async fn run(self, context: &Context) -> Result<()> {
        let namespace = &self.namespace;
        let layout = Layout::of(namespace);
        layout.check()?;
        let key = layout.drain_key();
        let store = context.store().await?;

        match self.command {
            SiteCommand::Drain { undo: true } => _ = store.delete(&key).await?,
            SiteCommand::Drain { undo: false } => {
                // A misspelled namespace would otherwise report a drain that moves no call.
                if store.registry(namespace).services().await?.is_empty() {
                    return Err(Failure::new(format!(
                        "namespace has no instance, check --namespace and --endpoints namespace={namespace:?}"
                    )));
                }
                store.put(&key, "").await?;
            }
            SiteCommand::Status => {}
        }

        let is_drained = store.get(&key).await?.first().is_some();
        let state = if is_drained { "drained" } else { "not drained" };
        context.printer.print(
            || plain::lines([format!("Namespace {namespace} is {state}")]),
            || json!({"namespace": namespace, "is_drained": is_drained}),
        )
    }
}
