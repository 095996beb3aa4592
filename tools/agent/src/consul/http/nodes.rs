//! The requests about nodes that need more than a view: changes of outside nodes, and the wait for the first read.

use std::time::Duration;

use folkmoot_client::{ErrorKind, Get};
use http::StatusCode;
use tokio::time::timeout;

use super::query::Params;
use super::registrations::is_this_host;
use super::scopes::Scopes;
use super::{Api, STEP_TIME_MAX};
use crate::catalog::{Namespace, View, is_service_name};
use crate::consul::outside::Writer;
use crate::definition::outside::{Change, Request};
use crate::error::{Error, Result};
use crate::limits::{Account, Tenant, family};

/// Time for which a request waits for the nodes after a start.
const FIRST_READ_TIMEOUT: Duration = Duration::from_secs(2);

impl Api {
    /// Returns whether the default namespace has a node of this name.
    pub(super) async fn has_node(&self, name: &str) -> Result<bool> {
        let namespace = self.catalog.default_namespace();
        let name = name.to_ascii_lowercase();
        if name.eq_ignore_ascii_case(&self.local.node) || namespace.view.borrow().instance_on(&name).is_some()
        {
            return Ok(true);
        }
        let Some(nodes) = namespace.nodes.as_ref().filter(|_| is_service_name(&name)) else {
            return Ok(false);
        };

        let records = Get::prefix(format!("{}{name}/", nodes.layout.prefix())).keys_only().limit(1);
        match timeout(STEP_TIME_MAX, self.client.get(records)).await {
            Ok(Ok(found)) => Ok(found.first().is_some()),
            Ok(Err(error)) if error.kind() == ErrorKind::PermissionDenied => Ok(false),
            Ok(Err(error)) => Err(error.into()),
            Err(_) => Err(Error::unavailable("store not reached to look up the node")),
        }
    }

    /// Fails until the records of the nodes have been read, or the store has denied that. `/readyz` does not cover them,
    /// so this waits briefly after a start.
    pub(super) async fn require_nodes(&self, namespace: &Namespace) -> Result<()> {
        let Some(nodes) = &namespace.nodes else { return Ok(()) };
        let is_settled = |view: &View| view.is_ready || view.is_denied;

        if namespace.view.borrow().stale_since.is_none() {
            let first_read = async {
                self.local.node_announced().await;
                let _ = nodes.view.subscribe().wait_for(is_settled).await;
            };
            let _ = timeout(FIRST_READ_TIMEOUT, first_read).await;
        }
        if is_settled(&nodes.view.borrow()) {
            return Ok(());
        }
        let text =
            format!("the agent has not read the nodes from the store yet namespace={:?}", namespace.name);
        Err(Error::unavailable(text))
    }

    /// Serves `catalog/register` or `catalog/deregister`, whose body `parse` reads.
    pub(super) async fn write_catalog(
        &self,
        parse: fn(&[u8]) -> Result<Request>,
        body: &[u8],
        params: &Params,
        scopes: &Scopes,
        account: &Account,
    ) -> Result<()> {
        // Only the name is kept during the wait, because a request can be much larger than its JSON.
        let name = parse(body)?.node;
        scopes.require_node(&name)?;
        let tenant = account.tenant();
        let permit = timeout(STEP_TIME_MAX, self.catalog_changes.acquire(&tenant, &name)).await;
        let _permit =
            permit.map_err(|_| Error::unavailable("too many changes wait for the store, try again"))?;

        let request = parse(body)?;
        let services = self.namespace(request.datacenter.as_deref().or(params.get("dc")))?;
        let Some(nodes) = &services.nodes else {
            return Err(Error::invalid(format!(
                "the namespace of a framework is read-only dc={:?}",
                services.name
            )));
        };
        if matches!(request.change, Change::Register(_)) {
            if services.demand.is_some() {
                let text =
                    "an agent with --on-demand cannot count the outside nodes, use an agent without the flag";
                return Err(Error::new(StatusCode::NOT_IMPLEMENTED, text));
            }
            self.require_nodes(services).await?;
        }

        let tenant = if is_this_host(&tenant) { Tenant::Service(family(&name).into()) } else { tenant };
        let writer = Writer {
            client: &self.client,
            services,
            nodes,
            authorize: &|service| scopes.require_register(service),
            // All readers see this text. It is too short to confirm a guess of a token.
            owner: format!("{:04x}", xxhash_rust::xxh3::xxh3_64(format!("{tenant:?}").as_bytes()) as u16),
            bytes_max: self.config.budget().definition_bytes,
        };
        writer.apply(&request).await
    }
}
