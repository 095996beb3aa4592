//! `cluster add` and `cluster remove`. Each changes the cluster and then the file, and can be repeated if it's interrupted.

use std::time::Duration;

use clap::Args;
use folkmoot_client::Client;
use folkmoot_proto::etcdserverpb::{Member, MemberAddRequest, MemberListRequest, MemberRemoveRequest};
use folkmoot_text::shell_word;
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::{Invocation, member};
use crate::failure::{Failure, Result};
use crate::output::plain;
use crate::settings::cluster_file::Address;

/// etcd's error for a change that the cluster has refused before its log.
const UNHEALTHY: &str = "etcdserver: unhealthy cluster";
/// A member counts as healthy after five seconds of connection.
const SETTLE_TIME_MAX: Duration = Duration::from_secs(8);
const SETTLE_PAUSE: Duration = Duration::from_millis(250);

/// Add a member to the cluster and to the file, and print the command that starts it
///
/// The member joins as a learner, and becomes a voter by itself once it has caught up. A voter that has only lost its
/// data needs no command: start it with an empty data directory. Remove such an observer, and add it again.
#[derive(Args)]
#[command(after_help = "\
Examples:
  folkmoot cluster add m4=10.0.0.4
  folkmoot cluster add o1=10.1.0.1 --observer")]
pub struct AddArgs {
    /// The new member, as in init
    #[arg(value_name = "NAME=HOST", value_parser = member)]
    member: (String, Address),
    /// Add it as an observer, which serves all requests and never votes
    #[arg(long)]
    observer: bool,
}

/// Remove a member from the cluster and from the file; its process exits
#[derive(Args)]
#[command(after_help = "Examples:\n  folkmoot cluster remove m3")]
pub struct RemoveArgs {
    /// Name of the member in the file
    name: String,
}

async fn member_at(client: &Client, address: &Address) -> Result<Option<Member>> {
    let members = client.messages().member_list(MemberListRequest { linearizable: true }).await?.members;
    Ok(members.into_iter().find(|member| member.peer_urls.contains(&address.peer_url())))
}

/// Repeats a change of members while the cluster refuses it because a member has only just connected.
async fn once_settled<T>(change: impl AsyncFn() -> folkmoot_client::Result<T>) -> Result<T> {
    let deadline = Instant::now() + SETTLE_TIME_MAX;
    loop {
        match change().await {
            Err(error) if error.message().contains(UNHEALTHY) && Instant::now() < deadline => {
                sleep(SETTLE_PAUSE).await
            }
            Err(error) if error.message().contains(UNHEALTHY) => {
                let advice = "this could cost the quorum, so first start or remove the members that are down";
                return Err(Failure::new(format!("{advice}: {}", error.message())));
            }
            result => return Ok(result?),
        }
    }
}

impl AddArgs {
    pub(super) async fn run(self, invocation: &Invocation<'_>) -> Result<()> {
        let (name, address) = &self.member;
        let mut editor = invocation.edit()?;
        let client = invocation.connect(editor.file()).await?;

        let listed = if self.observer { &editor.file().observers } else { &editor.file().voters };
        if listed.get(name) != Some(address) {
            editor.add_member(name, address, self.observer).map_err(Failure::new)?;
        }
        invocation.check_is_current(editor.file(), &invocation.connection(editor.file())?, &client).await?;
        let member = match member_at(&client, address).await? {
            Some(known)
                if known.is_observer == self.observer && [name, ""].contains(&known.name.as_str()) =>
            {
                known
            }
            Some(other) => {
                return Err(Failure::new(format!(
                    "another member has this address: choose another one, or first run `folkmoot member remove {:x}`",
                    other.id
                )));
            }
            None => {
                let peer_urls = vec![address.peer_url()];
                let request = MemberAddRequest { peer_urls, is_learner: true, is_observer: self.observer };
                once_settled(async || client.messages().member_add(request.clone()).await)
                    .await?
                    .member
                    .unwrap_or_default()
            }
        };
        invocation.save(editor)?;

        let command = format!("{} --name {}", invocation.serve_command(), shell_word(name));
        let lines = [
            format!("Member {name} added, with the ID {:x}", member.id),
            String::new(),
            format!("Copy {} to every member. Only the new one needs a start:", invocation.path.display()),
            format!("  {command}"),
        ];
        let document = || json!({ "name": name, "id": format!("{:x}", member.id), "command": command });
        invocation.printer.print(|| plain::lines(lines), document)
    }
}

impl RemoveArgs {
    pub(super) async fn run(self, invocation: &Invocation<'_>) -> Result<()> {
        let name = &self.name;
        let mut editor = invocation.edit()?;
        let file = editor.file();
        let Some(address) = file.address_of(name).cloned() else {
            return Err(Failure::new(format!(
                "the cluster file has no such member; for one that only the cluster has, run `folkmoot member remove \
                 ID`; name={name:?} members={}",
                file.names()
            )));
        };
        if file.voters.keys().eq([name]) {
            return Err(Failure::new("a cluster needs a voter: add another member first"));
        }

        // The member exits during the call, so the others have to answer it.
        invocation.connect_if_current(file).await?;
        editor.remove_member(name).map_err(Failure::new)?;
        let client = invocation.connect(editor.file()).await?;
        if let Some(Member { id, .. }) = member_at(&client, &address).await? {
            once_settled(async || client.messages().member_remove(MemberRemoveRequest { id }).await).await?;
        }
        invocation.save(editor)?;

        let lines = [
            format!("Member {name} removed"),
            String::new(),
            format!("Copy {} to the other members, which need no restart.", invocation.path.display()),
            format!("Delete the file and the data on {name}, or its machine keeps the cluster's keys."),
        ];
        invocation.printer.print(|| plain::lines(lines), || json!({ "removed": name }))
    }
}
