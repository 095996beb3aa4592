//! Members: `member list`, `add`, `promote`, `update`, `remove`.

use clap::{Args, Subcommand};
use folkmoot_proto::etcdserverpb::{
    Member, MemberAddRequest, MemberListRequest, MemberPromoteRequest, MemberRemoveRequest,
    MemberUpdateRequest, ResponseHeader,
};
use futures_util::FutureExt as _;
use futures_util::future::select_ok;

use super::kv::Consistency;
use super::member_start::{PeerCertificates, start_lines};
use crate::client::split_endpoints;
use crate::context::Context;
use crate::conventions::conventions;
use crate::failure::{Failure, Result};
use crate::output::{fields, json, plain};
use crate::values::member_id;

const TITLES: [&str; 6] = ["ID", "NAME", "STATUS", "ROLE", "PEER URLS", "CLIENT URLS"];
const ETCDCTL_TITLES: [&str; 6] = ["ID", "STATUS", "NAME", "PEER ADDRS", "CLIENT ADDRS", "IS LEARNER"];

/// List and change the members of the cluster
#[derive(Args)]
pub struct MemberArgs {
    #[command(subcommand)]
    command: MemberCommand,
}

#[derive(Subcommand)]
enum MemberCommand {
    /// List the members with their IDs, roles and URLs
    #[command(after_help = "\
Examples:
  folkmoot member list
  folkmoot member list -w simple                   the lines of etcdctl
  folkmoot member list -w json | jq -r '.members[].clientURLs[]'
  folkmoot member list --consistency s             works without a leader")]
    List {
        /// Consistency: l for linearizable; s for serializable, possibly stale
        #[arg(long, default_value = "l")]
        consistency: Consistency,
    },
    /// Add a member, and print the command that starts it
    ///
    /// A voter counts towards the quorum at once, even before it has started: add the member as a learner,
    /// and promote it when it has caught up. With a cluster file, `folkmoot cluster add` does all of this.
    #[command(after_help = "\
Examples:
  folkmoot member add m4 --peer-urls http://10.0.0.4:2380 --learner
  folkmoot member add o1 --peer-urls http://10.1.0.1:2380 --observer
  Replace a member whose disk was lost:
    folkmoot member remove 8211f1d0f64f3269
    folkmoot member add m3 --peer-urls http://10.0.0.3:2380")]
    Add {
        /// Name of the new member
        name: String,
        /// Peer URLs of the new member, comma-separated
        #[arg(long, value_name = "URLS")]
        peer_urls: String,
        /// Add it as a learner, which does not vote until it is promoted
        #[arg(long)]
        learner: bool,
        /// Add it as an observer, which serves all requests and never votes
        #[arg(long, conflicts_with = "learner")]
        observer: bool,
    },
    /// Promote a learner that has caught up to a voter
    #[command(after_help = "\
Examples:
  folkmoot member promote 8211f1d0f64f3269")]
    Promote {
        /// Member ID, in hexadecimal
        #[arg(value_parser = member_id)]
        id: u64,
    },
    /// Change the peer URLs of a member
    #[command(after_help = "\
Examples:
  folkmoot member update 8211f1d0f64f3269 --peer-urls http://10.0.0.9:2380")]
    Update {
        /// Member ID, in hexadecimal
        #[arg(value_parser = member_id)]
        id: u64,
        /// New peer URLs, comma-separated
        #[arg(long, value_name = "URLS")]
        peer_urls: String,
    },
    /// Remove a member permanently; its process exits
    #[command(after_help = "\
Examples:
  folkmoot member remove 8211f1d0f64f3269")]
    Remove {
        /// Member ID, in hexadecimal
        #[arg(value_parser = member_id)]
        id: u64,
    },
}

impl MemberArgs {
    pub(super) async fn run(self, context: &Context) -> Result<()> {
        let cluster = context.store().await?.messages();
        match self.command {
            MemberCommand::List { consistency } => {
                let request = MemberListRequest { linearizable: consistency.is_linearizable() };
                let response = cluster.member_list(request).await?;
                if context.printer.wants_own_table() {
                    let rows = response.members.iter().map(row);
                    return context.printer.print_table(TITLES, rows, "no member found");
                }
                context.printer.print_rows(
                    &ETCDCTL_TITLES,
                    || response.members.iter().map(plain::member).collect(),
                    || fields::members(response.header, &response.members),
                    || document(context, response.header.as_ref(), None, &response.members),
                )
            }
            MemberCommand::Add { name, peer_urls, learner, observer } => {
                if conventions().rejects_used_member_name {
                    let known = cluster.member_list(MemberListRequest { linearizable: true }).await?.members;
                    reject_used_name(&name, &known)?;
                }

                let certificates = peer_certificates(context).await;
                let peer_urls = split_endpoints(&peer_urls);
                let is_plain = |url: &String| url.starts_with("http://");
                if certificates == PeerCertificates::ClusterFile && peer_urls.iter().any(is_plain) {
                    return Err(Failure::new(
                        "the members of this cluster use TLS: write https in --peer-urls, or use `folkmoot cluster add`",
                    ));
                }
                let request =
                    MemberAddRequest { peer_urls, is_learner: learner || observer, is_observer: observer };
                let response = cluster.member_add(request).await?;
                let added = response.member.clone().unwrap_or_default();
                // A store without observers ignores that field, and has added a learner instead.
                if observer && !added.is_observer {
                    cluster.member_remove(MemberRemoveRequest { id: added.id }).await?;
                    return Err(Failure::new("this store has no observers: upgrade it, or use --learner"));
                }

                context.printer.print(
                    || {
                        plain::lines(how_to_start(
                            &name,
                            &added,
                            &response.members,
                            response.header.as_ref(),
                            certificates,
                        ))
                    },
                    || document(context, response.header.as_ref(), Some(&added), &response.members),
                )
            }
            MemberCommand::Promote { id } => {
                let response = cluster.member_promote(MemberPromoteRequest { id }).await?;
                print_change(context, id, "promoted in", response.header.as_ref(), &response.members)
            }
            MemberCommand::Update { id, peer_urls } => {
                let request = MemberUpdateRequest { id, peer_urls: split_endpoints(&peer_urls) };
                let response = cluster.member_update(request).await?;
                print_change(context, id, "updated in", response.header.as_ref(), &response.members)
            }
            MemberCommand::Remove { id } => {
                let response = cluster.member_remove(MemberRemoveRequest { id }).await?;
                print_change(context, id, "removed from", response.header.as_ref(), &response.members)
            }
        }
    }
}

/// Asks the members where their certificates come from. Only the printed command depends on it, so errors don't count.
async fn peer_certificates(context: &Context) -> PeerCertificates {
    if !conventions().prints_start_command {
        return PeerCertificates::Files;
    }

    let ask = |endpoint| async move {
        let status = context.member(endpoint).await?.messages().status_with_real_version(endpoint).await?;
        Ok::<_, Failure>(PeerCertificates::of(&status.diagnostics.unwrap_or_default()))
    };
    let requests = context.connect.endpoints.iter().map(|endpoint| ask(endpoint.as_str()).boxed_local());
    select_ok(requests).await.map_or(PeerCertificates::Files, |(certificates, _)| certificates)
}

fn row(member: &Member) -> [String; 6] {
    let role = if member.is_observer {
        "observer"
    } else if member.is_learner {
        "learner"
    } else {
        "voter"
    };
    [
        format!("{:x}", member.id),
        member.name.clone(),
        plain::member_state(member).to_owned(),
        role.to_owned(),
        member.peer_urls.join(","),
        member.client_urls.join(","),
    ]
}

fn document(
    context: &Context,
    header: Option<&ResponseHeader>,
    added: Option<&Member>,
    all: &[Member],
) -> serde_json::Value {
    let document = json::members(header, added, all);
    if context.printer.is_hex() { json::with_hex_ids(document) } else { document }
}

/// Formats the confirmation of a membership change as etcdctl does.
fn change_line(id: u64, what: &str, header: Option<&ResponseHeader>) -> String {
    let cluster = header.map_or(0, |header| header.cluster_id);
    format!("Member {id:16x} {what} cluster {cluster:16x}")
}

fn print_change(
    context: &Context,
    id: u64,
    what: &str,
    header: Option<&ResponseHeader>,
    members: &[Member],
) -> Result<()> {
    context
        .printer
        .print(|| plain::lines([change_line(id, what, header)]), || document(context, header, None, members))
}

/// Rejects a name that is in use. The cluster would accept it, but the new member could not start, because
/// `--initial-cluster` would contain the name twice.
fn reject_used_name(name: &str, members: &[Member]) -> Result<()> {
    let Some(Member { id, .. }) = members.iter().find(|member| member.name == name) else { return Ok(()) };
    Err(Failure::new(format!(
        "member name already in use: choose another one, or, if the new member replaces the old one, remove \
         the old one first with 'folkmoot member remove {id:x}'; name={name}"
    )))
}

/// Returns the output of `member add`: a confirmation, and the command that starts the new member.
fn how_to_start(
    name: &str,
    added: &Member,
    members: &[Member],
    header: Option<&ResponseHeader>,
    certificates: PeerCertificates,
) -> Vec<String> {
    let all = members.iter().flat_map(|member| {
        let name = if member.id == added.id { name } else { &member.name };
        member.peer_urls.iter().map(move |url| format!("{name}={url}"))
    });
    let all = all.collect::<Vec<_>>().join(",");
    let urls = added.peer_urls.join(",");

    let change = if added.is_learner { "added as learner to" } else { "added to" };
    let mut lines = vec![change_line(added.id, change, header)];
    if conventions().prints_start_command {
        lines.push(String::new());
        lines.extend(start_lines(name, &added.peer_urls, &all, certificates));
        // The other advice would override the file's settings.
        if certificates == PeerCertificates::ClusterFile {
            return lines;
        }
        if let [first, second] = members {
            let founder = if first.id == added.id { second } else { first };
            lines.extend([
                String::new(),
                format!(
                    "From now on, start {} with --initial-cluster-state existing too. Otherwise it would create a \
                     second cluster after the loss of its volume.",
                    founder.name
                ),
            ]);
        }
    }

    // Scripts load these lines into their environment, and expect etcdctl's double quotes.
    let [name, all, urls] = [name, &all, &urls].map(|text| {
        ["\\", "\"", "$", "`"]
            .iter()
            .fold(text.to_owned(), |text, special| text.replace(special, &format!("\\{special}")))
    });
    lines.extend([
        String::new(),
        format!("ETCD_NAME=\"{name}\""),
        format!("ETCD_INITIAL_CLUSTER=\"{all}\""),
        format!("ETCD_INITIAL_ADVERTISE_PEER_URLS=\"{urls}\""),
        "ETCD_INITIAL_CLUSTER_STATE=\"existing\"".to_owned(),
    ]);
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_start_command_lists_all_members_by_name() {
        let member = |id, name: &str, url: &str| Member {
            id,
            name: name.into(),
            peer_urls: vec![url.into()],
            ..Member::default()
        };
        let members = [member(1, "m1", "http://a:1"), member(2, "", "http://b:2")];
        let lines = how_to_start("m2", &members[1], &members, None, PeerCertificates::Files);
        assert!(lines[0].starts_with("Member                2 added to cluster"), "{lines:?}");
        assert!(lines[3].contains("--initial-cluster 'm1=http://a:1,m2=http://b:2' "), "{lines:?}");
        assert!(lines[5].contains("start m1 with --initial-cluster-state existing"), "{lines:?}");
    }
}
