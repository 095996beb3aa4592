//! The writes below `/v1/agent/`: changes of this agent's services and checks, and heartbeats.

use std::net::Ipv4Addr;
use std::sync::Arc;

use folkmoot_client::recipes::registry::Health;

use super::Api;
use super::paths::unknown;
use super::query::Params;
use super::scopes::Scopes;
use crate::definition::node::{NODE_FROM_API, is_node};
use crate::definition::{Check, Definition, Fields};
use crate::error::{Error, Result};
use crate::limits::{Tenant, family};

impl Api {
    /// Runs a heartbeat at once, and any other change once it has a permit. `path` is the part after `/v1/agent/`.
    pub(super) async fn write(
        self: Arc<Self>,
        path: String,
        params: Params,
        body: Vec<u8>,
        scopes: Arc<Scopes>,
        tenant: Tenant,
    ) -> Result<()> {
        if path == "leave" {
            return self.request_leave(&scopes).await;
        }
        self.require_presence()?;

        let service = match path.splitn(3, '/').collect::<Vec<_>>()[..] {
            ["check", "pass" | "warn" | "fail" | "update", _] => {
                return self.put(&path, &params, &body, &scopes, tenant).await;
            }
            ["reload"] => {
                scopes.require_node(&self.local.node)?;
                let api = self.clone();
                let reloaded = self.catalog_changes.run(&tenant, "/reload", move || api.reload()).await;
                return reloaded.ok_or_else(|| Error::internal("the reload failed"))?;
            }
            // Only the name is kept while the request waits, because a definition can be much larger than its JSON.
            ["service", "register"] => Definition::from_request(&body)?.instance.service,
            // Other changes identify their instance or check by id, so those of one tenant share one unnamed queue.
            _ => String::new(),
        };
        let permit = self.changes.acquire(&tenant, family(&service)).await;

        // A change must end, or be undone, even if the client disconnects.
        let change = tokio::spawn(async move {
            let _permit = permit;
            self.put(&path, &params, &body, &scopes, tenant).await
        });
        change.await.map_err(|_| Error::internal("the change failed"))?
    }

    /// Applies a change of a service or a check, or a heartbeat. `path` is the part after `/v1/agent/`.
    async fn put(
        &self,
        path: &str,
        params: &Params,
        body: &[u8],
        scopes: &Scopes,
        tenant: Tenant,
    ) -> Result<()> {
        let local = &self.local;
        let authorize = &|service: &str| match service {
            "" => scopes.require_node(&local.node),
            _ => scopes.require_register(service),
        };
        let set_maintenance = |id| async move {
            if params.get("enable").is_none() {
                return Err(Error::invalid("missing parameter=enable"));
            }
            let reason = params.get("reason").unwrap_or_default();
            local.set_maintenance(id, params.flag("enable")?, reason, authorize).await
        };
        let note = params.get("note").unwrap_or_default();

        match path.splitn(3, '/').collect::<Vec<_>>()[..] {
            ["service", "register"] => {
                let mut definition = Definition::from_request(body)?;
                authorize(&definition.instance.service)?;
                self.access.require_id(scopes, &definition.instance.id)?;
                for check in &definition.checks {
                    self.access.require_id(scopes, &check.id)?;
                }

                // All applications of this host have the same address, and must not compete for one share. Without a
                // client, the instance and its probes use the shares of its service.
                definition.client = (!is_this_host(&tenant)).then_some(tenant);
                local.register(definition, params.flag("replace-existing-checks")?, authorize).await
            }
            ["service", "deregister" | "maintenance", id] if is_node(id) => {
                Err(Error::invalid("missing service ID at the end of the path"))
            }
            ["service", "deregister", id] => local.deregister(id, authorize).await,
            ["service", "maintenance", id] => set_maintenance(id).await,
            ["maintenance"] => set_maintenance(NODE_FROM_API).await,
            ["check", "register"] => {
                let (id, check) = Check::from_request(body)?;
                self.access.require_id(scopes, &check.id)?;
                local.register_check(&id, check, authorize).await
            }
            ["check", "deregister", id] => local.deregister_check(id, authorize).await,
            ["check", "pass", id] => local.heartbeat(id, Health::Up, note, authorize).await,
            ["check", "warn", id] => local.heartbeat(id, Health::Degraded, note, authorize).await,
            ["check", "fail", id] => local.heartbeat(id, Health::Down, note, authorize).await,
            ["check", "update", id] => {
                let mut fields = Fields::parse(body)?;
                let status = fields.status()?.ok_or_else(|| Error::invalid("missing field=Status"))?;
                let output = fields.text("Output")?.unwrap_or_default();
                local.heartbeat(id, status, &output, authorize).await
            }
            _ => Err(unknown(&["v1"])),
        }
    }
}

/// Returns whether a tenant stands for all applications of this host that send no token.
pub(super) fn is_this_host(tenant: &Tenant) -> bool {
    // A tenant's IPv6 address is already reduced to its network, so `::1` appears as `::`.
    matches!(tenant, Tenant::Address(ip) if *ip == Ipv4Addr::LOCALHOST || ip.is_unspecified())
}
