//! `statefulset`: the commands with which the Helm chart replaces pods and changes their number. Kubernetes would do
//! both without regard to the quorum. See `docs/decisions/0055-chart.md`.
//!
//! The commands store nothing, so they may end and start again at any moment.

use std::time::Duration;

use clap::{Args, Subcommand};

use crate::context::Context;
use crate::failure::{Failure, Result};
use crate::output::{note, plain};

mod kubernetes;
mod plan;
mod resize;
mod roll;

use kubernetes::Kubernetes;

/// Pause between two attempts or rounds.
const PAUSE: Duration = Duration::from_secs(2);

/// Safely replace and resize the Helm chart's pods (experimental)
///
/// The chart runs these commands in pods of their own. They use the service account of their pod.
#[derive(Args)]
pub struct StatefulsetArgs {
    #[command(subcommand)]
    command: StatefulsetCommand,
}

#[derive(Subcommand)]
enum StatefulsetCommand {
    /// Keep replacing outdated pods, each only while the other voters are a majority
    #[command(after_help = "\
Examples:
  folkmoot statefulset roll folkmoot")]
    Roll {
        /// Name of the StatefulSet
        name: String,
    },
    /// Fail unless all pods are up to date and ready
    #[command(after_help = "\
Examples:
  kubectl exec deploy/folkmoot-roll -- folkmoot statefulset status folkmoot")]
    Status {
        /// Name of the StatefulSet
        name: String,
    },
    /// Add and remove members before the number of pods changes; deletes the volumes of removed members
    #[command(after_help = "\
Examples:
  folkmoot statefulset resize folkmoot --initial-cluster \"$MEMBERS\"")]
    Resize {
        /// Name of the StatefulSet
        name: String,
        /// All members after the change, with their peer URLs
        #[arg(long, value_name = "NAME=URL,...")]
        initial_cluster: String,
        /// Fail instead of removing a voter; the chart sets this for a rollback
        #[arg(long, env = "KEEP_VOTERS")]
        keep_voters: bool,
    },
}

impl StatefulsetArgs {
    pub(super) async fn run(self, context: &Context) -> Result<()> {
        let kubernetes = Kubernetes::of_this_pod()?;
        match self.command {
            StatefulsetCommand::Roll { name } => roll::run(&kubernetes, &name).await,
            StatefulsetCommand::Status { name } => status(context, &kubernetes, &name).await,
            StatefulsetCommand::Resize { name, initial_cluster, keep_voters } => {
                resize::run(context, &kubernetes, &name, &initial_cluster, keep_voters).await
            }
        }
    }
}

async fn status(context: &Context, kubernetes: &Kubernetes, name: &str) -> Result<()> {
    let pods = kubernetes.rollout(name).await?.pods;
    let outdated = plan::names(&pods, |pod| pod.is_outdated);
    let unready = plan::names(&pods, |pod| !pod.is_ready);
    if !outdated.is_empty() || !unready.is_empty() {
        return Err(Failure::new(format!(
            "rollout is not complete: see kubectl logs deploy/{name}-roll; outdated={outdated} unready={unready}"
        )));
    }

    context.printer.print(
        || plain::lines(["All pods are up to date and ready"]),
        || serde_json::json!({ "pods": pods.len() }),
    )
}

/// Prints each state once, with the time at which it began.
#[derive(Default)]
struct StateLog {
    last: String,
}

impl StateLog {
    fn report(&mut self, state: &str) {
        if self.last != state {
            note(&format!("{:.0} {state}", jiff::Timestamp::now()));
            state.clone_into(&mut self.last);
        }
    }
}
