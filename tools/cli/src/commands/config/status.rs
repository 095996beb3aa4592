//! `config list`, `config history` and `config readers`.

use clap::Subcommand;
use folkmoot_client::Client;
use folkmoot_client::recipes::config::{ReaderState, ReaderStatus, Release, ReleaseState};
use folkmoot_client::unstable::config::ReaderCounts;
use folkmoot_oncall::describe_rejection;
use serde_json::json;

use super::note_missing;
use crate::context::Context;
use crate::failure::Result;
use crate::output::list::{Cell, toned};
use crate::output::style::Tone;
use crate::output::{list, log_warnings, note, note_with_environment};

#[derive(Subcommand)]
pub(super) enum StatusCommand {
    /// List the configuration namespaces, with their newest release and the number of readers that are current
    #[command(after_help = "Examples:\n  folkmoot config list")]
    List,
    /// List the releases of a namespace, newest first
    ///
    /// A release is pending until all readers have accepted it (stable), or one has rejected it (failed).
    /// Plain puts and deletions of items appear as releases of the kind "outside".
    /// The author is the authenticated user. Without a login, and on etcd, the publisher states it.
    #[command(after_help = "Examples:\n  folkmoot config history gateway")]
    History {
        /// Configuration namespace
        namespace: String,
    },
    /// List the applications that read a namespace, with the release that each one runs or has rejected
    ///
    /// With a login, an application appears only while its user has `role permit --config-report`.
    #[command(after_help = "Examples:\n  folkmoot config readers gateway")]
    Readers {
        /// Configuration namespace
        namespace: String,
    },
}

impl StatusCommand {
    pub async fn run(self, context: &Context) -> Result<()> {
        let store = context.store().await?;
        match self {
            Self::List => namespaces(context, &store).await,
            Self::History { namespace } => {
                let releases = store.config(namespace).history().await?;
                if releases.is_empty() {
                    note_missing(&store, "releases").await;
                }
                let titles = ["RELEASE", "TIME", "AUTHOR", "KIND", "STATE", "ITEMS", "MESSAGE"];
                context.printer.print_list(titles, releases.iter().map(release_cells), || json!(releases))
            }
            Self::Readers { namespace } => {
                log_warnings();
                let readers = store.config(namespace).readers().await?;
                if readers.is_empty() {
                    note_missing(&store, "readers that report").await;
                }
                let titles = ["ID", "USER", "PROCESS", "LABELS", "RELEASE", "STATE", "REASON"];
                context.printer.print_list(titles, readers.iter().map(reader_row), || json!(readers))
            }
        }
    }
}

/// Prints each namespace with its newest release, and how many of its readers are current.
async fn namespaces(context: &Context, store: &Client) -> Result<()> {
    let mut rows = Vec::new();
    let mut documents = Vec::new();
    for name in store.folders("config/").await? {
        let config = store.config(&name);
        if !config.is_in_use().await? {
            continue;
        }
        // One damaged namespace must not hide the others.
        let releases = config.newest_releases(1).await.unwrap_or_else(|error| {
            note(error.message());
            Vec::new()
        });
        let readers = match config.readers().await {
            Err(error) if error.kind() == folkmoot_client::ErrorKind::ResourceExhausted => {
                note(error.message());
                Vec::new()
            }
            readers => readers?,
        };

        let ReaderCounts { total, current, .. } = ReaderCounts::of(&readers);
        documents.push(json!({
            "name": name,
            "release": releases.first(),
            "readers": total,
            "current": current,
        }));
        let [number, time, author, kind, ..] = releases.first().map(release_row).unwrap_or_default();
        rows.push([name, number, time, author, kind, format!("{current}/{total}")]);
    }

    if rows.is_empty() {
        note_with_environment(&format!(
            "no configuration yet, `folkmoot config set{} NAMESPACE PATH VALUE` creates one",
            crate::environment::flag()
        ));
    }
    let titles = ["NAMESPACE", "RELEASE", "TIME", "AUTHOR", "KIND", "READERS"];
    context.printer.print_list(titles, rows, || documents.into())
}

/// Returns the kind with its target, as in `rollback to 7`.
pub(super) fn kind(release: &Release) -> String {
    let kind = format!("{:?}", release.kind).to_lowercase();
    if release.target.is_empty() { kind } else { format!("{kind} to {}", release.target) }
}

/// Returns the state with its cause, as in `failed (web-1: no port)`.
fn state(release: &Release) -> String {
    let state = format!("{:?}", release.state).to_lowercase();
    if release.reason.is_empty() {
        return state;
    }
    let cause = list::short(&format!("{}: {}", release.rejected_by, describe_rejection(&release.reason)));
    format!("{state} ({cause})")
}

fn release_row(release: &Release) -> [String; 7] {
    let Release { number, time_ms, author, stated_author, paths, message, .. } = release;
    let states_another = !stated_author.is_empty() && stated_author != author;
    [
        number.to_string(),
        list::time(*time_ms),
        if states_another { format!("{author} (stated: {stated_author})") } else { author.clone() },
        kind(release),
        state(release),
        list::short(&paths.join(" ")),
        message.clone(),
    ]
}

pub(crate) fn release_cells(release: &Release) -> [Cell; 7] {
    const STATE: usize = 4;
    let tone = match release.state {
        ReleaseState::Stable => Tone::Good,
        ReleaseState::Failed => Tone::Bad,
        _ => Tone::Plain,
    };
    toned(release_row(release), &[(STATE, tone)])
}

fn reader_row(reader: &ReaderStatus) -> [Cell; 7] {
    const STATE: usize = 5;
    let tone = match reader.state {
        ReaderState::Current => Tone::Good,
        ReaderState::Rejected => Tone::Bad,
        _ => Tone::Warning,
    };

    let ReaderStatus { id, user, process, labels, release, state, reason } = reader.clone();
    let labels: Vec<_> = labels.iter().map(|(name, value)| format!("{name}={value}")).collect();
    let state = format!("{state:?}").to_lowercase();
    toned(
        [id, user, process, labels.join(","), release.to_string(), state, describe_rejection(&reason)],
        &[(STATE, tone)],
    )
}
