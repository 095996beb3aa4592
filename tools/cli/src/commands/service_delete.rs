//! `service delete`: retires a service.

use std::io::{self, IsTerminal as _};

use clap::Args;
use folkmoot_admin::service_access::{Existing, ServiceAccess};
use folkmoot_client::recipes::registry::DEFAULT_NAMESPACE;
use folkmoot_client::{Client, ErrorKind};
use folkmoot_oncall::service::{self, Retirement};
use folkmoot_oncall::{Scope, Subject};
use serde_json::json;
use tokio::time::Instant;

use super::remaining::{Revocation, TOKEN_USER_PREFIX};
use crate::context::Context;
use crate::environment;
use crate::failure::{Failure, Result};
use crate::output::list::printable;
use crate::output::{self, note, plain};

/// Retire a service: delete its configuration, jobs, keys, role and tokens
///
/// Lists what belongs to the service and who still calls it, and asks before it deletes anything. Stop the
/// service's instances first, in all registry namespaces. If the command is interrupted, run it again.
#[derive(Args)]
#[command(after_help = "\
Examples:
  folkmoot service delete shop --environment prod
  folkmoot service delete shop --dry-run           only list
  folkmoot service delete shop --access-only       after its token has leaked")]
pub struct DeleteArgs {
    /// Service
    service: String,
    /// Delete without asking, even if other services still call it
    #[arg(short, long)]
    yes: bool,
    /// List what would be deleted, and change nothing
    #[arg(long, conflicts_with = "yes")]
    dry_run: bool,
    /// Only revoke the tokens and delete the role from `service add`, at once and also while the service runs
    #[arg(long, conflicts_with = "dry_run")]
    access_only: bool,
}

/// All that the command deletes.
struct Plan {
    retirement: Retirement,
    /// The role from `service add`, which stands for its credentials too.
    role: Option<String>,
}

impl DeleteArgs {
    pub(super) async fn run(self, context: &Context, namespace: &str) -> Result<()> {
        let service = service::named(namespace, &self.service)?;
        if service.namespace != DEFAULT_NAMESPACE {
            return Err(Failure::usage(format!(
                "leave out the namespace: all share a service's role, configuration and keys, so it leaves all at once; \
                 service={:?}",
                service.name
            )));
        }
        let store = context.store().await?;
        if self.access_only {
            return delete_only_access(context, &store, &service.name).await;
        }

        let scope = Scope::of(&store).await?;
        let deadline = || Instant::now() + context.connect.command_timeout;
        let plan = Plan::read(&store, &scope, &service, deadline()).await?;
        let document = || json!({ "service": service, "role": plan.role, "plan": plan.retirement });
        if self.dry_run {
            return context.printer.print(|| plain::lines(plan.lines(&service)), document);
        }

        plan.lines(&service).iter().for_each(|line| note(line));
        plan.check(&service)?;
        if !self.yes && !plan.is_empty() {
            confirm(&service)?;
            let again = Plan::read(&store, &scope, &service, deadline()).await?;
            again.check(&service)?;
            if again.deletions() != plan.deletions() {
                return Err(Failure::new(
                    "the service has changed since that list, so nothing was deleted; try again",
                ));
            }
        }

        plan.apply(context, &store, &service).await?;
        let dismissed = Box::pin(plan.retirement.dismiss_losses(&store, &scope, deadline())).await?;
        if plan.is_empty() && dismissed == 0 {
            return Err(Failure::new(format!(
                "nothing to delete, check the name; service={:?}",
                service.full_name()
            )));
        }
        if dismissed > 0 {
            note("Its last crash stays in the history, and is dismissed as a problem.");
        }
        let line = printable(&format!("Service {} deleted", service.full_name()));
        context.printer.print(|| plain::lines([line]), document)
    }
}

fn confirm(service: &Subject) -> Result<()> {
    if !io::stdin().is_terminal() {
        return Err(Failure::usage(
            "nothing was deleted: there's no terminal to ask on, so add --yes to confirm",
        ));
    }
    let question = printable(&format!("Delete {}? This can't be undone.", service.full_name()));
    if output::agrees(&question)? { Ok(()) } else { Err(Failure::new("cancelled, nothing was deleted")) }
}

impl Plan {
    async fn read(store: &Client, scope: &Scope, service: &Subject, deadline: Instant) -> Result<Self> {
        let mut retirement = Box::pin(Retirement::plan(store, scope, &service.name, deadline)).await?;
        // `service add` refuses some names, so those have no role.
        let access = ServiceAccess::new(store, &service.name);
        let Ok(access) = access else { return Ok(Self { retirement, role: None }) };

        let role = match store.auth().roles().await {
            Ok(roles) => roles.into_iter().find(|role| *role == access.role()),
            Err(error) if error.kind() == ErrorKind::PermissionDenied => {
                retirement.remarks.push(
                    "If it has a role and tokens, they stay, because only root can delete them.".into(),
                );
                None
            }
            Err(error) => return Err(error.into()),
        };
        Ok(Self { retirement, role })
    }

    fn is_empty(&self) -> bool {
        self.retirement.removals.is_empty() && self.role.is_none()
    }

    /// Returns what the command deletes, in the words of its question.
    fn deletions(&self) -> Vec<String> {
        let role = self.role.iter().map(|role| format!("the role {role}, with its credentials"));
        self.retirement.removals.iter().map(ToString::to_string).chain(role).collect()
    }

    fn lines(&self, service: &Subject) -> Vec<String> {
        let Retirement { callers, obstacles, remarks, .. } = &self.retirement;
        let name = service.full_name();
        let place = Some(environment::name())
            .filter(|name| !name.is_empty())
            .map(|name| format!(" in environment {name}"));
        let place = place.unwrap_or_default();

        let mut lines = vec![match self.is_empty() {
            true => format!("Nothing is stored for {name}{place}."),
            false => format!("Retiring {name}{place} deletes:"),
        }];
        lines.extend(self.deletions().iter().map(|deletion| format!("  {deletion}")));
        lines.extend(remarks.iter().cloned());
        if !callers.is_empty() {
            let names = Vec::from_iter(callers.iter().map(|caller| caller.service.full_name()));
            lines.push(format!("It's still called by {}.", names.join(", ")));
        }
        lines.extend(obstacles.iter().cloned());
        lines.iter().map(|line| printable(line)).collect()
    }

    fn check(&self, service: &Subject) -> Result<()> {
        if self.retirement.obstacles.is_empty() {
            return Ok(());
        }
        let advice = match self.retirement.is_incomplete {
            true => "the search is incomplete; if it timed out, raise --command-timeout",
            false => "a process still uses it; stop that, or after a crash wait for its leases to expire",
        };
        Err(Failure::new(format!("nothing was deleted, because {advice}; service={:?}", service.full_name())))
    }

    async fn apply(&self, context: &Context, store: &Client, service: &Subject) -> Result<()> {
        for removal in &self.retirement.removals {
            removal.apply(store).await.map_err(|error| {
                let cause = Failure::from(error).describe();
                Failure::new(format!("stopped at {removal}, run the command again for the rest: {cause}"))
            })?;
        }
        if self.role.is_some() {
            delete_access(context, store, &ServiceAccess::new(store, &service.name)?).await?;
        }
        Ok(())
    }
}

async fn delete_only_access(context: &Context, store: &Client, service: &str) -> Result<()> {
    let access = ServiceAccess::new(store, service)?;
    delete_access(context, store, &access).await?;
    let role = access.role();
    let text = format!("Role {role} and its credentials deleted");
    context.printer.print(|| plain::lines([text]), || json!({ "deleted": role }))
}

/// Deletes the role and the credentials, and lists the leases that stay.
async fn delete_access(context: &Context, store: &Client, access: &ServiceAccess<'_>) -> Result<()> {
    let role = access.role();
    let delete = async {
        match access.delete().await? {
            true => Ok(()),
            false => Err(Failure::new(format!("`service add` has created no such service; role={role:?}"))),
        }
    };
    let delete = Revocation::Role(&role).run(context, store, delete);
    match access.existing().await? {
        Existing::Tokens { own, .. } if !own.is_empty() => {
            let users = Vec::from_iter(own.iter().map(|token| format!("{TOKEN_USER_PREFIX}{}", token.name)));
            Revocation::TokensOfService(&users).run(context, store, delete).await
        }
        _ => delete.await,
    }
}
