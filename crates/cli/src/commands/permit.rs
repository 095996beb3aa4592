//! `role permit`: grants the permissions that recipes need. `docs/rights.md` lists them.

use clap::{ArgGroup, Args};
use folkmoot_client::recipes::registry::Layout;
use folkmoot_client::{CATALOG_PREFIX, Keys};
use folkmoot_oncall::notes::SHARED_PREFIX;
use folkmoot_proto::authpb::Permission;
use folkmoot_proto::authpb::permission::Type;
use folkmoot_proto::etcdserverpb::{AuthRoleGetRequest, AuthRoleGrantPermissionRequest};

use super::role::print_change;
use crate::context::Context;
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
    #[arg(long, group = "uses", value_name = "NAME", value_parser = name)]
    lock: Vec<String>,
    /// Campaign in this election
    #[arg(long, group = "uses", value_name = "NAME", value_parser = name)]
    lead: Vec<String>,
    /// Run this job
    #[arg(long, group = "uses", value_name = "NAME", value_parser = name)]
    job: Vec<String>,
    /// Send and receive the messages of this queue
    #[arg(long, group = "uses", value_name = "NAME", value_parser = name)]
    queue: Vec<String>,
    /// Own partitions of this group
    #[arg(long, group = "uses", value_name = "NAME", value_parser = name)]
    shards: Vec<String>,
    /// Read and watch the leader of this election
    #[arg(long, group = "uses", value_name = "NAME", value_parser = name)]
    observe: Vec<String>,
    /// Register and drain instances
    #[arg(long, group = "uses", value_name = "NAMESPACE[/SERVICE]", value_parser = services)]
    register: Vec<String>,
    /// Resolve, watch and balance instances
    #[arg(long, group = "uses", value_name = "NAMESPACE[/SERVICE]", value_parser = services)]
    discover: Vec<String>,
    /// Read and watch this configuration
    #[arg(long, group = "uses", value_name = "NAMESPACE", value_parser = name)]
    config: Vec<String>,
    /// Like --config, and report the release in use; a rejection can roll a release back
    #[arg(long, group = "uses", value_name = "NAMESPACE", value_parser = name)]
    config_report: Vec<String>,
    /// Change this configuration
    #[arg(long, group = "uses", value_name = "NAMESPACE", value_parser = name)]
    publish: Vec<String>,
    /// Prefix that the role's clients add to all keys
    #[arg(long, value_name = "PREFIX", default_value = "", hide_default_value = true)]
    key_prefix: String,
}

/// Parses a name that is neither empty nor ends with a slash. An unset shell variable, as in `prod/$SERVICE`, must not
/// grant other keys.
fn name(text: &str) -> std::result::Result<String, &'static str> {
    if text.is_empty() || text.ends_with('/') {
        return Err("a name must not be empty or end with a slash");
    }
    Ok(text.to_owned())
}

/// Parses `NAMESPACE[/SERVICE]`, and rejects the namespace of a framework.
fn services(text: &str) -> std::result::Result<String, &'static str> {
    if Layout::of(text).is_foreign() {
        return Err("a framework has its own keys, grant their prefix with role grant-permission");
    }
    name(text)
}

impl PermitArgs {
    /// Returns the prefixes to grant. A later grant of the same range replaces an earlier one, so reads come first.
    fn grants(&self) -> Vec<(String, Type)> {
        let recipes = [&self.lock[..], &self.lead, &self.job, &self.queue, &self.shards].concat();
        let subjects = [
            (&self.observe, "", Type::Read),
            (&self.discover, "services/", Type::Read),
            (&self.config, "config/", Type::Read),
            (&self.config_report, "config/", Type::Read),
            (&recipes, "", Type::Readwrite),
            (&self.register, "services/", Type::Readwrite),
            (&self.publish, "config/", Type::Readwrite),
        ];

        // Each role reads the thresholds that apply to all subjects.
        let mut grants = vec![(format!("{CATALOG_PREFIX}{SHARED_PREFIX}"), Type::Read)];
        for (names, folder, access) in subjects {
            for name in names {
                grants.push((format!("{folder}{name}/"), access));
                // The index holds the record of a recipe, and the notes of operators about any subject.
                grants.push((format!("{CATALOG_PREFIX}{folder}{name}/"), access));
            }
        }
        for name in &self.config_report {
            grants.push((format!("config/{name}/readers/"), Type::Readwrite));
        }
        grants.into_iter().map(|(prefix, access)| (format!("{}{prefix}", self.key_prefix), access)).collect()
    }

    pub(super) async fn run(self, context: &Context) -> Result<()> {
        let store = context.store().await?.messages();
        let role = store.role_get(AuthRoleGetRequest { role: self.role.clone() }).await?;

        let mut header = role.header;
        for (prefix, access) in self.grants() {
            let (key, range_end) = Keys::prefix(prefix).bounds();
            // A grant replaces that of the same range, so a read must not take away the role's right to write.
            let may_write = |granted: &Permission| {
                granted.key == key && granted.range_end == range_end && granted.perm_type() != Type::Read
            };
            let access = if role.perm.iter().any(may_write) { Type::Readwrite } else { access };

            let perm = Some(Permission { perm_type: access.into(), key, range_end });
            let request = AuthRoleGrantPermissionRequest { name: self.role.clone(), perm };
            header = store.role_grant_permission(request).await?.header;
        }
        print_change(context, format!("Role {} updated", self.role), header)
    }
}
