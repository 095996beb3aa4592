//! Roles that may report the use of a configuration, but may not record that a release has failed.
//!
//! `role permit --config-report` of earlier builds granted only the reports. Only `root` may list roles.

use std::collections::BTreeSet;

use folkmoot_client::{Access, Client, ErrorKind, Keys, Permission, Result};
use folkmoot_diagnosis::Remedy;
use folkmoot_proto::etcdserverpb::AuthStatusRequest;
use folkmoot_text::shell_word;

use super::{Problem, ProblemKind, Round};
use crate::problem::argument;
use crate::scope::Scope;
use crate::subject::{Subject, SubjectKind};

/// The incomplete roles at one auth revision.
#[derive(Default)]
pub(super) struct Roles {
    auth_revision: u64,
    /// Each with the namespace that it reports in.
    incomplete: Vec<(String, String)>,
}

impl Roles {
    /// Adds the incomplete roles of these namespaces to `found`.
    pub(super) async fn scan(
        &mut self,
        round: &Round<'_>,
        namespaces: &BTreeSet<String>,
        found: &mut Vec<Problem>,
    ) -> Result<()> {
        // Those builds had no environments, each of which would read all roles again.
        let is_in_environment = round.client.environment().is_some();
        if is_in_environment || namespaces.is_empty() || *round.scope != Scope::all() {
            return Ok(());
        }
        match self.refresh(round.client).await {
            Err(error) if error.kind() == ErrorKind::PermissionDenied || error.is_unsupported_by_store() => {}
            result => result?,
        }

        let key_prefix = round.client.key_prefix();
        let relevant = self.incomplete.iter().filter(|(_, namespace)| namespaces.contains(namespace));
        found.extend(relevant.map(|(role, namespace)| problem(role, namespace, &key_prefix)));
        Ok(())
    }

    async fn refresh(&mut self, client: &Client) -> Result<()> {
        let status = client.messages().auth_status(AuthStatusRequest {}).await?;
        if !status.enabled {
            *self = Self::default();
            return Ok(());
        }
        if status.auth_revision == self.auth_revision {
            return Ok(());
        }

        let mut incomplete = Vec::new();
        for role in client.auth().roles().await? {
            let permissions = match client.auth().role_permissions(&role).await {
                // It was deleted meanwhile.
                Err(error) if matches!(error.kind(), ErrorKind::FailedPrecondition | ErrorKind::NotFound) => {
                    continue;
                }
                permissions => permissions?,
            };
            let namespaces = incomplete_namespaces(&permissions, &client.key_prefix());
            incomplete.extend(namespaces.into_iter().map(|namespace| (role.clone(), namespace)));
        }
        *self = Self { auth_revision: status.auth_revision, incomplete };
        Ok(())
    }
}

/// Returns the namespaces whose reports a role may write, but not both their state keys.
fn incomplete_namespaces(permissions: &[Permission], key_prefix: &[u8]) -> Vec<String> {
    let writes = || permissions.iter().filter(|permission| permission.access != Access::Read);
    let may_write = |namespace: &str, name: &str| {
        let key = [key_prefix, format!("config/{namespace}/{name}").as_bytes()].concat();
        writes().any(|one| match &one.range_end[..] {
            [] => one.key == key,
            end => one.key[..] <= key[..] && (end == b"\0" || key[..] < *end),
        })
    };

    let reported = writes().filter_map(|one| {
        let key = str::from_utf8(one.key.strip_prefix(key_prefix)?).ok()?;
        let (_, prefix_end) = Keys::prefix(&one.key).bounds();
        key.strip_prefix("config/")?.strip_suffix("/readers/").filter(|_| one.range_end == prefix_end)
    });
    let is_complete =
        |namespace: &str| may_write(namespace, "head.state") && may_write(namespace, "head.state.rollout");
    reported.filter(|namespace| !is_complete(namespace)).map(str::to_owned).collect()
}

fn problem(role: &str, namespace: &str, key_prefix: &[u8]) -> Problem {
    let mut command = format!("folkmoot role permit --config-report={}", shell_word(namespace));
    if !key_prefix.is_empty() {
        command += &format!(" --key-prefix={}", shell_word(&String::from_utf8_lossy(key_prefix)));
    }
    command += &format!(" {}", argument(role));

    let cause = format!("Role {role} may not record a failed release, so new processes run it: `{command}`.");
    let remedy = Remedy { condition: "To add the two missing permissions".into(), command };
    let subject = Subject::new(SubjectKind::Config, namespace);
    Problem { remedy: Some(remedy), ..Problem::new(ProblemKind::RoleIncomplete, subject, 0, None, cause) }
}
