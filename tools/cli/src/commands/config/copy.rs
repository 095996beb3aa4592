//! `config copy`.

use clap::Args;
use folkmoot_client::recipes::config::{Config, Release, ReleaseKind, ReleaseState};
use folkmoot_client::unstable::config::{CopiedSecrets, CopyOptions, CopyPlan};

use super::other_side;
use super::publish::ChangeArgs;
use crate::context::Context;
use crate::failure::{Failure, Result};
use crate::output::{log_warnings, note};

/// Copy a namespace from another environment, or under another name, in one release
///
/// Copies the items and the schema, and deletes the items that the source lacks. The destination keeps
/// its own encrypted secrets, and those of the source are left out.
#[derive(Args)]
#[command(after_help = "\
Examples:
  export FOLKMOOT_ENVIRONMENT=prod
  folkmoot config copy shop --from-environment staging --dry-run
  folkmoot config copy shop --from-environment staging --rev 41 --wait
  folkmoot config copy shop --from-environment ''  from no environment
  folkmoot config copy shop outlet                 within the environment")]
pub(super) struct CopyArgs {
    /// Configuration namespace to copy
    source: String,
    /// Configuration namespace that receives the release [default: the same name]
    destination: Option<String>,
    /// Environment of the source; '' for none [default: that of the destination]
    #[arg(long, value_name = "NAME")]
    from_environment: Option<String>,
    /// Also copy the encrypted secrets that the destination lacks; needs the source's key, and recipients
    #[arg(long)]
    with_secrets: bool,
    #[command(flatten)]
    change: ChangeArgs,
}

impl CopyArgs {
    pub async fn run(self, context: &Context) -> Result<()> {
        log_warnings();
        let Self { source, destination, from_environment, with_secrets, change } = self;
        let store = context.store().await?;
        let config = change.release.config(&store, destination.as_ref().unwrap_or(&source));
        let source_store = other_side(&store, from_environment.as_deref())?;
        let source = change.release.config(&source_store, &source);

        refuse_failed(&source, source_store.environment().unwrap_or_default()).await?;
        let options =
            CopyOptions { with_secrets, recipients: change.recipients.clone(), reviewed: change.preview.rev };
        let CopyPlan { publish, revision, secrets } = config.copy_from(&source, options).await?;
        // The notes come first, because they explain why a schema misses a value.
        note_secrets(&secrets);
        change.run(context, &config, publish, Some(revision)).await
    }
}

/// Fails if the source may have values that its readers have rejected. They keep running earlier ones, so the source
/// looks healthy.
async fn refuse_failed(source: &Config, environment: &str) -> Result<()> {
    let releases = source.history().await?;
    // A later release keeps the values of a failed one, until a rollback removes them or the readers accept them.
    let is_unproven = |release: &&Release| {
        release.state == ReleaseState::Failed
            || (release.state != ReleaseState::Stable && release.kind != ReleaseKind::Rollback)
    };
    let for_everyone = releases.iter().filter(|release| release.kind != ReleaseKind::Rollout);
    let failed = for_everyone.take_while(is_unproven).find(|release| release.state == ReleaseState::Failed);

    let Some(Release { number, rejected_by, reason, .. }) = failed else { return Ok(()) };
    Err(Failure::new(format!(
        "a release of the source has failed, roll it back there or wait until a later one is stable; \
         environment={environment:?} release={number} reader={rejected_by:?} reason={reason:?}"
    )))
}

fn note_secrets(CopiedSecrets { kept, left_out, added }: &CopiedSecrets) {
    for (fact, paths) in [
        ("the destination keeps its own secrets", kept),
        ("the copy encrypts secrets of the source for the destination", added),
        (
            "the copy leaves out encrypted secrets; set them with `config set`, or copy them with `config \
             copy-secret` or --with-secrets",
            left_out,
        ),
    ] {
        if !paths.is_empty() {
            note(&format!("{fact}; paths={:?}", Vec::from_iter(paths)));
        }
    }
}
