//! Configuration: `config get`, `set`, `del`, `watch` and `diff`.

use std::fs;
use std::io::{self, IsTerminal as _, Read as _, Write as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use clap::{Args, Subcommand};
use folkmoot_client::recipes::config::{Config, ConfigEvent, ConfigWatch};
use serde_json::{Map, Value, json as value};
use similar::{Algorithm, ChangeTag};

use super::Context;
use super::kv::value_from_stdin;
use crate::failure::{Failure, Result};
use crate::output::{note, plain};
use crate::signals::StopRequests;

/// Time limit for finding a short diff. After it, the remaining lines are reported as replaced.
const DIFF_TIME_MAX: Duration = Duration::from_secs(1);

/// Read, change and watch configuration
///
/// A namespace contains items, which together form one tree of values. The path of an item is its place
/// in the tree, and the suffix its format: .json, .yaml, .yml, .toml, .properties, .env, or .txt for plain
/// text. An item without a suffix is a text, unless a boolean or a number prints exactly the same. A file
/// named _, such as _.yaml, is placed at the root.
#[derive(Args)]
pub struct ConfigArgs {
    #[command(subcommand)]
    command: ConfigCommand,
}

#[derive(Subcommand)]
enum ConfigCommand {
    /// Print one item, all items, or the tree that they form
    #[command(after_help = "\
Examples:
  folkmoot config get gateway limits.yaml          one item, byte for byte
  folkmoot config get gateway                      all items, path and value
  folkmoot config get gateway --tree               the tree, as programs get it
  folkmoot config get gateway --tree --extends base
                                                   with defaults from base
  folkmoot config get gateway limits.yaml -w json  with the revision")]
    Get {
        /// Namespace
        namespace: String,
        /// Item [default: all items]
        path: Option<String>,
        /// Print the tree that all items form, as JSON
        #[arg(long, conflicts_with = "path")]
        tree: bool,
        #[command(flatten)]
        layers: LayerArgs,
    },
    /// Set an item
    ///
    /// Rejects a value that does not parse, and an item that contradicts another one, such as limits/rps
    /// if limits.json contains rps. Also rejects the change if the namespace was modified since --rev, or
    /// since this command began to read the value: an edit in a pipeline does not overwrite another
    /// user's change.
    #[command(after_help = "\
Examples:
  folkmoot config set gateway debug true
  folkmoot config set gateway limits.yaml --file limits.yaml
  folkmoot config set gateway limits.yaml --file limits.yaml --rev 41
                                                   only if unchanged since 41
  folkmoot config get gateway limits.yaml | sed s/10/20/ |
    folkmoot config set gateway limits.yaml        value from standard input")]
    Set {
        /// Namespace
        namespace: String,
        /// Item
        path: String,
        /// Value [default: read from --file or standard input]
        #[arg(allow_negative_numbers = true)]
        value: Option<String>,
        /// Read the value from this file
        #[arg(long, value_name = "FILE", conflicts_with = "value")]
        file: Option<PathBuf>,
        #[command(flatten)]
        basis: BasisArgs,
    },
    /// Delete items in one transaction
    #[command(after_help = "\
Examples:
  folkmoot config del gateway debug
  folkmoot config del gateway debug limits.yaml    both at one revision")]
    Del {
        /// Namespace
        namespace: String,
        /// Items
        #[arg(required = true)]
        paths: Vec<String>,
        #[command(flatten)]
        basis: BasisArgs,
    },
    /// Print the tree of a namespace, and again after each change, until Ctrl-C
    ///
    /// Changes in quick succession are printed together. An invalid configuration is rejected, as in
    /// programs: the last valid one remains.
    #[command(after_help = "\
Examples:
  folkmoot config watch gateway
  folkmoot config watch gateway --extends base     with defaults from base
  folkmoot config watch gateway -w json | jq .config.limits")]
    Watch {
        /// Namespace
        namespace: String,
        #[command(flatten)]
        layers: LayerArgs,
    },
    /// Compare an item with a file: - marks lines of the store, + lines of the file
    ///
    /// Exit codes: 0 equal, 1 different, 2 error.
    #[command(after_help = "\
Examples:
  folkmoot config diff gateway limits.yaml limits.yaml
  sed s/10/20/ limits.yaml | folkmoot config diff gateway limits.yaml -")]
    Diff {
        /// Namespace
        namespace: String,
        /// Item
        path: String,
        /// File; - for standard input
        file: PathBuf,
    },
}

/// Namespaces that supply default values for the selected namespace.
#[derive(Args)]
struct LayerArgs {
    /// Use the items of this namespace as defaults; if repeated, earlier ones take precedence
    #[arg(long, value_name = "NAMESPACE")]
    extends: Vec<String>,
}

/// The revision that a change is based on.
#[derive(Args)]
struct BasisArgs {
    /// Reject the change if the namespace was modified after this revision, as printed by get -w json
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(i64).range(1..))]
    rev: Option<i64>,
    /// Overwrite concurrent changes
    #[arg(long, conflicts_with = "rev")]
    force: bool,
}

impl BasisArgs {
    /// Returns the revision that the change is based on: `--rev`, or else the current one; `None` with `--force`.
    async fn revision(&self, config: &Config) -> Result<Option<i64>> {
        match (self.rev, self.force) {
            (Some(revision), _) => Ok(Some(revision)),
            (None, true) => Ok(None),
            (None, false) => Ok(Some(config.items().await?.1)),
        }
    }
}

impl ConfigArgs {
    pub(super) async fn run(self, context: &Context) -> Result<()> {
        match self.command {
            ConfigCommand::Get { namespace, path: None, tree: true, layers } => {
                let config = context.store().await?.config(namespace);
                let tree = layers.open(&config).await?.current();
                context.printer.print(|| pretty(&tree), || Value::clone(&tree))
            }
            ConfigCommand::Get { layers, .. } if !layers.extends.is_empty() => {
                Err(Failure::usage("--extends requires --tree"))
            }
            ConfigCommand::Get { namespace, path, .. } => {
                let config = context.store().await?.config(namespace);
                match path {
                    Some(path) => get(context, &config, &path).await,
                    None => get_all(context, &config).await,
                }
            }
            ConfigCommand::Set { namespace, path, value, file, basis } => {
                let config = context.store().await?.config(namespace);
                // Read the revision before the value: the user may edit the value for a long time, and a change by
                // another client in the meantime must be detected.
                let based_on = basis.revision(&config).await?;
                let value = match (value, file) {
                    (Some(value), _) => value.into_bytes(),
                    (None, Some(file)) => content(&file)?,
                    (None, None) => {
                        value_from_stdin("as the third argument, with --file or on standard input")?
                    }
                };
                let mut change = config.publish().set(path, value);
                if let Some(revision) = based_on {
                    change = change.based_on(revision);
                }
                published(context, change.commit().await?)
            }
            ConfigCommand::Del { namespace, paths, basis } => {
                let config = context.store().await?.config(namespace);
                let (items, revision) = config.items().await?;
                if let Some(path) = paths.iter().find(|path| !items.iter().any(|(known, _)| known == *path)) {
                    return Err(no_item(path));
                }
                let based_on = match basis.force {
                    true => None,
                    false => Some(basis.rev.unwrap_or(revision)),
                };
                let mut change = paths.into_iter().fold(config.publish(), |change, path| change.remove(path));
                if let Some(revision) = based_on {
                    change = change.based_on(revision);
                }
                published(context, change.commit().await?)
            }
            ConfigCommand::Watch { namespace, layers } => {
                let mut stop_requests = StopRequests::listen()?;
                let follow = async {
                    let config = context.store().await?.config(namespace);
                    watch(context, layers.open(&config).await?).await
                };
                tokio::select! {
                    end = follow => end,
                    () = stop_requests.next() => Ok(()),
                }
            }
            ConfigCommand::Diff { namespace, path, file } => {
                let compared = async {
                    let config = context.store().await?.config(namespace);
                    compare(context, &config, &path, &file).await
                };
                match compared.await.map_err(Failure::into_exit_code_2)? {
                    true => Ok(()),
                    false => Err(Failure::silent(1)),
                }
            }
        }
    }
}

impl LayerArgs {
    async fn open(&self, config: &Config) -> Result<ConfigWatch<Value>> {
        let typed = config.typed::<Value>();
        let typed = self.extends.iter().fold(typed, |typed, namespace| typed.extends(namespace));
        let watch = typed.open().await?;
        if watch.current().as_object().is_some_and(Map::is_empty) {
            note("configuration namespace has no values, check its name");
        }
        Ok(watch)
    }
}

fn no_item(path: &str) -> Failure {
    Failure::new(format!("no such item; path={path:?}"))
}

fn pretty(value: &Value) -> Vec<u8> {
    plain::lines([format!("{value:#}")])
}

/// Reads a file, or standard input if the path is `-`.
fn content(path: &Path) -> Result<Vec<u8>> {
    let mut content = Vec::new();
    if path == Path::new("-") {
        io::stdin().lock().read_to_end(&mut content)?;
        return Ok(content);
    }
    fs::read(path).map_err(|error| Failure::new(format!("{error}; file={}", path.display())))
}

/// Returns an item as JSON; a value that is not UTF-8 is encoded as base64.
fn document(path: &str, bytes: &[u8]) -> Value {
    let mut document = Map::new();
    document.insert("path".into(), path.into());
    match std::str::from_utf8(bytes) {
        Ok(text) => document.insert("value".into(), text.into()),
        Err(_) => document.insert("value_base64".into(), STANDARD.encode(bytes).into()),
    };
    document.into()
}

async fn item(config: &Config, path: &str) -> Result<(Option<Bytes>, i64)> {
    let (items, revision) = config.items().await?;
    Ok((items.into_iter().find(|(known, _)| known == path).map(|(_, bytes)| bytes), revision))
}

async fn get(context: &Context, config: &Config, path: &str) -> Result<()> {
    let (found, revision) = item(config, path).await?;
    let bytes = found.ok_or_else(|| no_item(path))?;
    context.printer.print(
        || {
            let mut text = bytes.to_vec();
            // Add a trailing newline only on a terminal. Redirected output must match the stored value byte for byte.
            if io::stdout().is_terminal() && !text.ends_with(b"\n") {
                text.push(b'\n');
            }
            text
        },
        || {
            let mut document = document(path, &bytes);
            document["revision"] = revision.into();
            document
        },
    )
}

async fn get_all(context: &Context, config: &Config) -> Result<()> {
    let (items, revision) = config.items().await?;
    context.printer.print(
        || plain::lines(items.iter().flat_map(|(path, bytes)| [path.as_bytes(), bytes])),
        || {
            let items: Vec<_> = items.iter().map(|(path, bytes)| document(path, bytes)).collect();
            value!({ "revision": revision, "items": items })
        },
    )
}

fn published(context: &Context, revision: i64) -> Result<()> {
    context.printer.print(
        || plain::lines([format!("published at revision {revision}")]),
        || value!({ "revision": revision }),
    )
}

async fn watch(context: &Context, mut config: ConfigWatch<Value>) -> Result<()> {
    loop {
        match config.next().await? {
            ConfigEvent::Changed(change) => context.printer.print(
                || {
                    let paths = change.changed_paths.join(" ");
                    let mut text = plain::lines([format!("revision {}: {paths}", change.revision)]);
                    text.extend(pretty(&change.new));
                    text
                },
                || {
                    value!({
                        "revision": change.revision,
                        "changed": change.changed_paths,
                        "config": *change.new,
                    })
                },
            )?,
            ConfigEvent::Rejected(rejection) => {
                let (revision, why) = (rejection.revision, rejection.error.message());
                if context.printer.is_json() {
                    context.printer.print(Vec::new, || value!({ "revision": revision, "refused": why }))?;
                } else {
                    writeln!(
                        io::stderr(),
                        "configuration rejected, keeping the last valid one: {why}; revision={revision}"
                    )?;
                }
            }
            ConfigEvent::Stale | ConfigEvent::Fresh if context.printer.is_json() => {
                context.printer.print(Vec::new, || value!({ "stale": config.is_stale() }))?;
            }
            ConfigEvent::Stale => writeln!(io::stderr(), "store unreachable, configuration may be stale")?,
            ConfigEvent::Fresh => writeln!(io::stderr(), "store reachable again")?,
        }
    }
}

/// Prints how a file differs from an item, and returns whether they are equal. A missing item is shown as empty text
/// and differs from every file.
async fn compare(context: &Context, config: &Config, path: &str, file: &Path) -> Result<bool> {
    let local = content(file)?;
    let (stored, revision) = item(config, path).await?;
    let is_same = stored.as_deref() == Some(&local[..]);
    let (old, new) =
        (String::from_utf8_lossy(stored.as_deref().unwrap_or_default()), String::from_utf8_lossy(&local));
    context.printer.print(
        || match is_same {
            true => Vec::new(),
            false => {
                let names =
                    [format!("--- store {path} at revision {revision}"), format!("+++ {}", file.display())];
                plain::lines(names.into_iter().chain(marked(&old, &new)))
            }
        },
        || {
            let differs: Vec<_> = marked(&old, &new).filter(|line| !line.starts_with(' ')).collect();
            value!({ "path": path, "revision": revision, "same": is_same, "exists": stored.is_some(),
                "differences": differs })
        },
    )?;
    Ok(is_same)
}

/// Returns the lines of a diff of `old` and `new`, each prefixed with its marker. If both texts end with a line feed,
/// the empty line after it is left out.
fn marked(old: &str, new: &str) -> impl Iterator<Item = String> {
    let (old, new): (Vec<_>, Vec<_>) = (old.split('\n').collect(), new.split('\n').collect());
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

    #[test]
    fn an_item_that_is_not_utf_8_is_base64() {
        assert_eq!(document("a", b"x").to_string(), r#"{"path":"a","value":"x"}"#);
        assert_eq!(document("a", &[0xff]).to_string(), r#"{"path":"a","value_base64":"/w=="}"#);
    }

    #[test]
    fn differing_lines_are_marked() {
        let lines: Vec<_> = marked("a: 1\nb: 2\n", "a: 1\nb: 3\n").collect();
        assert_eq!(lines, [" a: 1", "-b: 2", "+b: 3"]);
        assert_eq!(marked("a", "a\n").collect::<Vec<_>>(), [" a", "+"]);
    }
}
