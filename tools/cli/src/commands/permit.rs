//! `role permit`: grants the permissions that recipes need. `docs/guides/permissions.md` lists them.

use clap::{ArgGroup, Args};
use folkmoot_admin::permissions::{self, RecipePermission};

use super::role::print_change;
use crate::context::Context;
use crate::environment;
use crate::failure::Result;

/// Grant a role the permissions for locks, elections, jobs, queues, the registry or configurations
///
/// Each option may be repeated. The role keeps all permissions that it has.
#[derive(Args)]
#[command(group(ArgGroup::new("uses").required(true).multiple(true)))]
#[command(after_help = "\
Examples:
  folkmoot role permit api --register prod/api --discover prod --config api
  folkmoot role permit importer --lock locks/import --lead leaders/report
  folkmoot role permit api --config-report api     config set --wait sees it
  folkmoot role permit deployer --publish users")]
pub struct PermitArgs {
    /// Name
    role: String,
    /// Take this lock, and all locks below NAME/
    #[arg(long, group = "uses", value_name = "NAME", value_parser = name_for(RecipePermission::Lock))]
    lock: Vec<String>,
    /// Campaign in this election
    #[arg(long, group = "uses", value_name = "NAME", value_parser = name_for(RecipePermission::Lead))]
    lead: Vec<String>,
    /// Run this job
    #[arg(long, group = "uses", value_name = "NAME", value_parser = name_for(RecipePermission::Job))]
    job: Vec<String>,
    /// Send and receive the messages of this queue (experimental)
    #[arg(long, group = "uses", value_name = "NAME", value_parser = name_for(RecipePermission::Queue))]
    queue: Vec<String>,
    /// Own partitions of this group (experimental)
    #[arg(long, group = "uses", value_name = "NAME", value_parser = name_for(RecipePermission::Shards))]
    shards: Vec<String>,
    /// Read and watch the leader of this election
    #[arg(long, group = "uses", value_name = "NAME", value_parser = name_for(RecipePermission::Observe))]
    observe: Vec<String>,
    /// Register and drain instances
    #[arg(long, group = "uses", value_name = "NAMESPACE[/SERVICE]", value_parser = name_for(RecipePermission::Register))]
    register: Vec<String>,
    /// Resolve, watch and balance instances
    #[arg(long, group = "uses", value_name = "NAMESPACE[/SERVICE]", value_parser = name_for(RecipePermission::Discover))]
    discover: Vec<String>,
    /// Read and watch this configuration
    #[arg(long, group = "uses", value_name = "NAMESPACE", value_parser = name_for(RecipePermission::Config))]
    config: Vec<String>,
    /// Like --config, and report the release in use; a rejection can roll a release back
    #[arg(long, group = "uses", value_name = "NAMESPACE", value_parser = name_for(RecipePermission::ConfigReport))]
    config_report: Vec<String>,
    /// Change this configuration
    #[arg(long, group = "uses", value_name = "NAMESPACE", value_parser = name_for(RecipePermission::Publish))]
    publish: Vec<String>,
    /// Prefix that the role's clients add to all keys
    #[arg(long, value_name = "PREFIX", default_value = "", hide_default_value = true)]
    key_prefix: String,
}

/// Returns the parser of the names for a permission, so that a wrong one is an error of usage.
fn name_for(
    permission: RecipePermission,
) -> impl Fn(&str) -> std::result::Result<String, &'static str> + Clone {
    move |text| permission.check(text).map(|()| text.to_owned())
}

impl PermitArgs {
    pub(super) async fn run(self, context: &Context) -> Result<()> {
        let options = [
            (RecipePermission::Lock, self.lock),
            (RecipePermission::Lead, self.lead),
            (RecipePermission::Job, self.job),
            (RecipePermission::Queue, self.queue),
            (RecipePermission::Shards, self.shards),
            (RecipePermission::Observe, self.observe),
            (RecipePermission::Register, self.register),
            (RecipePermission::Discover, self.discover),
            (RecipePermission::Config, self.config),
            (RecipePermission::ConfigReport, self.config_report),
            (RecipePermission::Publish, self.publish),
        ];
        let mut wanted = Vec::new();
        for (permission, names) in options {
            wanted.extend(names.into_iter().map(|name| (permission, name)));
        }

        let store = context.store().await?;
        let header = permissions::permit(&store, &self.role, &wanted, &self.key_prefix).await?;
        print_change(context, environment::named_in(&format!("Role {} updated", self.role)), header)
    }
}
