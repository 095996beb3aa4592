//! `config diff`.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use clap::Args;
use folkmoot_client::recipes::config::{Config, ItemChange, Preview};
use serde_json::json;
use similar::{Algorithm, ChangeTag};

use super::encryption::KeyFileArgs;
use super::{SecretArgs, content, folder, note_missing, other_side};
use crate::context::Context;
use crate::failure::{Failure, Result};
use crate::output::style::{Styled, Tone};
use crate::output::{list, log_warnings};

/// Time limit for finding a short diff. After it, the remaining lines are reported as replaced.
const DIFF_TIME_MAX: Duration = Duration::from_secs(1);

/// Compare releases, namespaces or environments, or the store with files: - marks old lines, + new ones
///
/// Exit codes for a namespace, a folder or a file: 0 equal, 1 different, 2 error.
#[derive(Args)]
#[command(after_help = "\
Examples:
  folkmoot config diff gateway                     the newest release
  folkmoot config diff gateway 7                   all changes since release 7
  folkmoot config diff gateway 7 9
  folkmoot config diff gateway --against edge      - is edge, + is gateway
  folkmoot config diff gateway --environment staging --against-environment prod
  folkmoot config diff gateway deploy/gateway      what `config apply` would do
  folkmoot config diff gateway limits.yaml limits.yaml
  sed s/10/20/ limits.yaml | folkmoot config diff gateway limits.yaml -")]
pub(super) struct DiffArgs {
    /// Configuration namespace
    namespace: String,
    /// Release, folder, or item [default: the release before the newest]
    old: Option<String>,
    /// Release, or file; - for standard input [default: the newest release]
    new: Option<String>,
    /// Compare with the items of this namespace, as the old ones
    #[arg(long, value_name = "NAMESPACE", conflicts_with_all = ["old", "new"])]
    against: Option<String>,
    /// Take the old items from this environment; '' for none
    #[arg(long, value_name = "NAME", conflicts_with_all = ["old", "new"])]
    against_environment: Option<String>,
    /// With a folder, also compare the schema with this file (experimental)
    #[arg(long, value_name = "FILE", requires = "old", conflicts_with = "new")]
    schema: Option<PathBuf>,
    #[command(flatten)]
    secrets: SecretArgs,
    #[command(flatten)]
    key: KeyFileArgs,
}

impl DiffArgs {
    pub async fn run(self, context: &Context) -> Result<()> {
        if self.against.is_some() || self.against_environment.is_some() {
            return exit_like_diff(self.compare_namespaces(context).await);
        }

        // Arguments that are numbers, or absent, select releases. Others name an item and a file.
        let number = |text: &Option<String>| text.as_deref().map(str::parse).transpose();
        if let (Ok(old), Ok(new), None) = (number(&self.old), number(&self.new), &self.schema) {
            let store = context.store().await?;
            let config = self.key.apply(store.config(&self.namespace));
            let changes = config.diff(old, new, self.secrets.show_secrets).await?;
            if changes.is_empty() && !config.exists().await? {
                note_missing(&store, "releases").await;
            }
            return print(context, &changes);
        }

        exit_like_diff(match (&self.old, &self.new) {
            (Some(path), Some(file)) => self.compare(context, path, file).await,
            (Some(dir), None) if Path::new(dir).is_dir() => {
                self.compare_folder(context, Path::new(dir)).await
            }
            _ => Err(Failure::usage(
                "expected numbers of releases, a folder, an item and a file, or --against NAMESPACE",
            )),
        })
    }

    /// Prints what `config apply` would change, and returns whether that is nothing.
    async fn compare_folder(&self, context: &Context, dir: &Path) -> Result<bool> {
        log_warnings();
        let config = self.key.apply(context.store().await?.config(&self.namespace));
        self.check_exists(&config).await?;
        let mut publish = folder::add_to(config.publish(), folder::read(dir)?);
        if let Some(file) = &self.schema {
            publish = publish.schema(Some(&content(file)?));
        }

        let preview = publish.compare(self.secrets.show_secrets).await?;
        print_preview(context, &preview)?;
        Ok(preview.items.is_empty() && preview.schema.is_none())
    }

    /// Fails for a mistyped namespace. Without its schema, the diff would show the secrets in local files.
    async fn check_exists(&self, config: &Config) -> Result<()> {
        if config.items().await?.0.is_empty() && config.history().await?.is_empty() {
            let why = "configuration namespace does not exist, check its name";
            return Err(Failure::new(format!("{why}; namespace={:?}", self.namespace)));
        }
        Ok(())
    }

    /// Prints how the namespace differs from the other one, and returns whether their items are equal.
    async fn compare_namespaces(&self, context: &Context) -> Result<bool> {
        log_warnings();
        let store = context.store().await?;
        let config = self.key.apply(store.config(&self.namespace));
        let other = other_side(&store, self.against_environment.as_deref())?;
        let base = other.config(self.against.as_ref().unwrap_or(&self.namespace));
        let changes = config.diff_against(&base, self.secrets.show_secrets).await?;
        print(context, &changes)?;
        Ok(changes.is_empty())
    }

    /// Prints how a file differs from an item, and returns whether they are equal. A missing item differs from every file.
    async fn compare(&self, context: &Context, path: &str, file: &str) -> Result<bool> {
        let store = context.store().await?;
        let local = content(Path::new(file))?.into_bytes();
        let (items, revision) = store.config(&self.namespace).items().await?;
        if items.is_empty() {
            self.check_exists(&store.config(&self.namespace)).await?;
        }
        let stored = items.iter().find(|(known, _)| known == path).map(|(_, value)| &value[..]);
        let mut is_same = stored == Some(&local);
        // The file may have a mask or the secret itself in place of a ciphertext, or an editor's final line break.
        if !is_same && stored.is_some() {
            let publish = self.key.apply(store.config(&self.namespace)).publish().set_item(path, &local);
            is_same = publish.compare(false).await.is_ok_and(|preview| preview.items.is_empty());
        }

        let secrets = self.secrets.of(&store, &self.namespace).await?;
        let change = secrets.change(path, stored, Some(&local));
        let lines = if is_same { Vec::new() } else { lines(&change) };
        let names = if is_same {
            Vec::new()
        } else {
            vec![format!("--- store {path} at revision {revision}"), format!("+++ {file}")]
        };

        let differences: Vec<_> = lines.iter().filter(|line| !line.starts_with(' ')).collect();
        context.printer.print_styled(
            || styled(&names, &lines),
            || {
                json!({ "path": path, "revision": revision, "same": is_same, "exists": stored.is_some(),
                    "differences": differences })
            },
        )?;
        Ok(is_same)
    }
}

/// Converts a comparison to the exit codes of `diff`: 0 equal, 1 different, 2 error.
fn exit_like_diff(is_same: Result<bool>) -> Result<()> {
    match is_same {
        Ok(true) => Ok(()),
        Ok(false) => Err(Failure::silent(1)),
        Err(failure) => Err(failure.into_exit_code_2()),
    }
}

/// Prints the changed items of a preview, followed by its schema.
pub(super) fn print_preview(context: &Context, preview: &Preview) -> Result<()> {
    print(context, &Vec::from_iter(preview.items.iter().chain(&preview.schema).cloned()))
}

/// Prints the changes as a diff, each item below a `---` and a `+++` line.
fn print(context: &Context, changes: &[ItemChange]) -> Result<()> {
    let diff = || {
        let mut diff = Styled::default();
        for change in changes {
            let name = |text: &Option<String>| if text.is_some() { &change.path } else { "/dev/null" };
            let names = [format!("--- {}", name(&change.before)), format!("+++ {}", name(&change.after))];
            diff.append(styled(&names, &lines(change)));
        }
        diff
    };
    context.printer.print_styled(diff, || json!(changes))
}

/// Colours the diff of one item by its markers.
fn styled(names: &[String], lines: &[String]) -> Styled {
    let mut diff = Styled::default();
    names.iter().for_each(|name| diff.push_line(Tone::Heading, &list::printable(name)));
    for line in lines {
        let tone = match line.chars().next() {
            Some('+') => Tone::Good,
            Some('-') => Tone::Bad,
            _ => Tone::Plain,
        };
        diff.push_line(tone, &list::printable(line));
    }
    diff
}

/// Returns the diff of one item, each line with its marker. Equal texts mean that only a masked secret has changed.
fn lines(change: &ItemChange) -> Vec<String> {
    match (&change.before, &change.after) {
        (old, new) if old == new => vec!["(a hidden part differs, --show-secrets prints it)".to_owned()],
        (Some(old), Some(new)) => marked(old, new).collect(),
        (Some(old), None) => old.lines().map(|line| format!("-{line}")).collect(),
        (None, new) => new.iter().flat_map(|new| new.lines()).map(|line| format!("+{line}")).collect(),
    }
}

/// Returns the lines of a diff of `old` and `new`, each prefixed with its marker. If both texts end with a line feed,
/// the empty line after it is left out.
fn marked(old: &str, new: &str) -> impl Iterator<Item = String> {
    let old: Vec<_> = old.split('\n').collect();
    let new: Vec<_> = new.split('\n').collect();
    let deadline = Instant::now() + DIFF_TIME_MAX;
    let ops = similar::capture_diff_slices_deadline(Algorithm::Myers, &old, &new, Some(deadline));

    let lines = ops.iter().flat_map(|op| op.iter_changes(&old, &new)).map(|change| match change.tag() {
        ChangeTag::Equal => format!(" {}", change.value()),
        ChangeTag::Delete => format!("-{}", change.value()),
        ChangeTag::Insert => format!("+{}", change.value()),
    });
    let mut lines: Vec<_> = lines.collect();
    if lines.last().is_some_and(|line| line == " ") {
        lines.pop();
    }
    lines.into_iter()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_diff_marks_removed_and_added_lines() {
        let diff = |old, new| marked(old, new).collect::<Vec<_>>();
        assert_eq!(diff("a\nb\nc\n", "a\nx\nc\n"), [" a", "-b", "+x", " c"]);
        assert_eq!(diff("a\nb\nc\nd", "b\nd\ne"), ["-a", " b", "-c", " d", "+e"]);
        assert_eq!(diff("a", "a\n"), [" a", "+"]);
        assert!(diff("", "").is_empty());
    }
}
