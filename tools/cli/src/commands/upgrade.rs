//! The end of an upgrade: `upgrade status` and `finalize`.

use clap::{Args, Subcommand};
use folkmoot_diagnosis::MemberReport;
use folkmoot_proto::etcdserverpb::Diagnostics;
use serde_json::{Value, json};

use super::inspect;
use crate::context::Context;
use crate::failure::{Failure, Result};
use crate::output::{list, plain};

/// Show and finalize an upgrade of the members
///
/// A release with a new format keeps writing the old one, so every member can return to the previous binary.
/// Finalizing switches the cluster to the new format. Neither command replaces a binary.
#[derive(Args)]
pub struct UpgradeArgs {
    #[command(subcommand)]
    command: UpgradeCommand,
}

#[derive(Subcommand)]
enum UpgradeCommand {
    /// Show the release and the formats of each member, and the next step
    #[command(after_help = "\
Examples:
  folkmoot upgrade status
  folkmoot upgrade status -w json | jq -r .state")]
    Status,
    /// Switch to the format of the new release; older releases then refuse the data
    ///
    /// This cannot be undone. All members must run the new release, including learners and observers. Needs
    /// the role root. If the cluster already uses the format, the command succeeds and changes nothing.
    #[command(after_help = "\
Examples:
  folkmoot upgrade finalize
  folkmoot upgrade finalize --endpoints 10.0.0.5:2379    any member")]
    Finalize,
}

impl UpgradeArgs {
    pub(super) async fn run(self, context: &Context) -> Result<()> {
        let members = inspect::all_members(context).await?;
        match self.command {
            UpgradeCommand::Status => print_status(context, &members),
            UpgradeCommand::Finalize => finalize(context, &members).await,
        }
    }
}

/// The progress of an upgrade. Names of members are separated by commas.
enum State {
    /// The cluster uses the newest format of its members.
    Finalized,
    /// All members read a format that the cluster does not use yet.
    Ready,
    /// Some members cannot read the newest format of the others.
    Mixed { older: String },
    /// Some members have not reported their formats.
    Unknown { silent: String },
}

impl State {
    fn of(members: &[MemberReport]) -> Self {
        let reports = || members.iter().filter_map(formats);
        // The format only grows, so a member with a lower one has yet to apply the switch.
        let in_use = reports().map(|diagnostics| diagnostics.format).max();
        let newest = reports().map(|diagnostics| diagnostics.newest_format).max();

        let mut older = Vec::new();
        let mut silent = Vec::new();
        for member in members {
            let name = list::printable(&member.label());
            match formats(member) {
                None => silent.push(name),
                Some(diagnostics) if Some(diagnostics.newest_format) < newest => older.push(name),
                Some(_) => {}
            }
        }

        if !older.is_empty() {
            Self::Mixed { older: older.join(",") }
        } else if !silent.is_empty() {
            Self::Unknown { silent: silent.join(",") }
        } else if in_use < newest {
            Self::Ready
        } else {
            Self::Finalized
        }
    }

    fn name(&self) -> &'static str {
        match self {
            Self::Finalized => "finalized",
            Self::Ready => "ready",
            Self::Mixed { .. } => "mixed",
            Self::Unknown { .. } => "unknown",
        }
    }

    fn next_step(&self) -> String {
        match self {
            Self::Finalized => {
                "Nothing to finalize: the cluster uses the newest format of its members.".into()
            }
            Self::Ready => {
                "Not finalized: every member can still return to the previous release. To end that, \
                            and to enable the new format, run: folkmoot upgrade finalize"
                    .into()
            }
            Self::Mixed { older } => format!("Not finalized: upgrade {older}, or roll back the others."),
            Self::Unknown { silent } => {
                format!("Unknown: no format was reported by {silent}. For the reason, run: folkmoot inspect")
            }
        }
    }
}

/// Returns the diagnostics of a member if they include its formats. etcd and unreleased builds report none.
fn formats(member: &MemberReport) -> Option<&Diagnostics> {
    member.diagnostics().filter(|diagnostics| diagnostics.newest_format > 0)
}

fn print_status(context: &Context, members: &[MemberReport]) -> Result<()> {
    let state = State::of(members);
    let text = || {
        let titles = ["MEMBER", "VERSION", "FORMAT IN USE", "NEWEST FORMAT"];
        let table = context.printer.draw(titles, members.iter().map(member_row));
        [table, plain::lines(["", &state.next_step()])].concat()
    };
    let document =
        || json!({ "state": state.name(), "members": Vec::from_iter(members.iter().map(member_document)) });
    context.printer.print(text, document)
}

fn member_row(member: &MemberReport) -> [String; 4] {
    let version = member.status().map_or("no response", |status| &status.version);
    let in_use = formats(member).map(|diagnostics| diagnostics.format.to_string());
    let newest = formats(member).map(|diagnostics| diagnostics.newest_format.to_string());
    [member.label(), version.to_owned(), in_use.unwrap_or_default(), newest.unwrap_or_default()]
}

fn member_document(member: &MemberReport) -> Value {
    json!({
        "name": member.label(),
        "version": member.status().ok().map(|status| &status.version),
        "format": formats(member).map(|diagnostics| diagnostics.format),
        "newest_format": formats(member).map(|diagnostics| diagnostics.newest_format),
        "error": member.status().err(),
    })
}

async fn finalize(context: &Context, members: &[MemberReport]) -> Result<()> {
    // The leader checks the members again. But it names none, and with the old release it sees nothing to finalize.
    match State::of(members) {
        State::Mixed { older } => {
            return Err(Failure::new(format!(
                "some members cannot read the new format, so nothing was changed: upgrade them first members={older}"
            )));
        }
        State::Unknown { silent } => {
            return Err(Failure::new(format!(
                "some members report no format, so nothing was changed: start them with this release, or add them \
                 to --endpoints members={silent}"
            )));
        }
        State::Ready | State::Finalized => {}
    }

    let (endpoint, client) = inspect::leader(context).await?;
    let response = client.messages().finalize_upgrade(&endpoint).await?;

    let format = response.format;
    let line = if response.previous_format == format {
        format!("Nothing to finalize: the cluster already uses format {format}")
    } else {
        format!("Upgrade finalized: the cluster uses format {format}, which older releases refuse")
    };
    let document = || json!({ "format": format, "previous_format": response.previous_format });
    context.printer.print(|| plain::lines([line]), document)
}
