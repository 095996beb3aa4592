//! `config get` and `config watch`.

use std::io::{self, IsTerminal as _};

use clap::{Args, Subcommand, ValueEnum};
use folkmoot_client::Client;
use folkmoot_client::recipes::config::{Config, ConfigBuilder, ConfigEvent, ConfigWatch, Lookup, Secrets};
use folkmoot_client::unstable::config::Reading;
use serde_json::{Map, Value, json};

use super::{
    KeyFileArgs, KindArgs, LayerArgs, ProfileArgs, SecretArgs, no_item, note_event, note_missing, with_value,
};
use crate::context::Context;
use crate::failure::{Failure, Result};
use crate::outages::outlast;
use crate::output::{note, note_with_environment, plain};
use crate::signals::StopRequests;

#[derive(Subcommand)]
pub(super) enum ReadCommand {
    /// Print one value, one item, all items, or the tree that they form
    ///
    /// With a dotted path, --profile selects the document with that on-profile, and '' the one without.
    #[command(after_help = "\
Examples:
  folkmoot config get gateway db.pool_size         one value, from any item
  folkmoot config get gateway limits.yaml          one item, byte for byte
  folkmoot config get gateway                      all items, path and value
  folkmoot config get gateway --tree               the tree that readers get
  folkmoot config get gateway --tree --extends base
                                                   with defaults from base
  folkmoot config get shop --tree --profile prod --reading spring
                                                   as the starter gets it
  folkmoot config get gateway limits.yaml -w json  with the revision")]
    Get {
        /// Configuration namespace
        namespace: String,
        /// Dotted path or item [default: all items]
        path: Option<String>,
        #[command(flatten)]
        kind: KindArgs,
        /// Print the tree that all items form, as JSON
        #[arg(long, conflicts_with = "path")]
        tree: bool,
        #[command(flatten)]
        selection: SelectionArgs,
        #[command(flatten)]
        secrets: SecretArgs,
    },
    /// Print the tree of a namespace, and again after each change, until Ctrl-C (experimental)
    ///
    /// Changes in quick succession are printed together. An invalid configuration is rejected, as in
    /// applications: the last valid one remains.
    #[command(after_help = "\
Examples:
  folkmoot config watch gateway
  folkmoot config watch gateway --extends base     with defaults from base
  folkmoot config watch gateway -w json | jq .config.limits")]
    Watch {
        /// Configuration namespace
        namespace: String,
        #[command(flatten)]
        selection: SelectionArgs,
        #[command(flatten)]
        secrets: SecretArgs,
    },
}

/// The reader whose tree is printed.
#[derive(Args)]
pub(super) struct SelectionArgs {
    #[command(flatten)]
    layers: LayerArgs,
    #[command(flatten)]
    profiles: ProfileArgs,
    /// Print the values as this kind of reader receives them [default: typed]
    #[arg(long)]
    reading: Option<ReadingArg>,
    #[command(flatten)]
    key: KeyFileArgs,
}

#[derive(Clone, Copy, ValueEnum)]
enum ReadingArg {
    /// An SDK, before its model selects texts and numbers
    Typed,
    /// `config exec` and `render`
    Written,
    /// The Spring starter
    Spring,
}

impl ReadCommand {
    pub async fn run(self, context: &Context) -> Result<()> {
        match self {
            Self::Get { path: None, kind: KindArgs { kind: Some(_) }, .. } => {
                Err(Failure::usage("--kind requires a path or an item"))
            }
            Self::Get { namespace, tree: true, selection, secrets, .. } => {
                let view = TreeView { store: context.store().await?, namespace, selection, secrets };
                let current = view.open().await?.current();
                note_deviations(&view.store.config(&view.namespace), None).await;
                let tree = view.shown(&current, &view.read_secrets().await?).await?;
                context.printer.print(|| plain::lines([format!("{tree:#}")]), || tree.clone())
            }
            Self::Get { selection, .. } if !selection.layers.extends.is_empty() => {
                Err(Failure::usage("--extends requires --tree"))
            }
            Self::Get { selection, .. } if selection.reading.is_some() => {
                Err(Failure::usage("--reading requires --tree"))
            }
            Self::Get { path: None, selection, .. } if !selection.profiles.profile.is_empty() => {
                Err(Failure::usage("--profile requires --tree or a dotted path"))
            }
            Self::Get { namespace, path, kind, secrets, selection, .. } => {
                let profiles = selection.profiles.profile;
                let profile = (!profiles.is_empty()).then(|| profiles.join(","));
                let lookup = Lookup { kind: kind.kind, profile };
                get(context, &namespace, path, &lookup, secrets, &selection.key).await
            }
            Self::Watch { namespace, selection, secrets } => {
                let mut stop_requests = StopRequests::listen()?;
                let follow = async {
                    let view = TreeView { store: context.store().await?, namespace, selection, secrets };
                    view.watch(context).await
                };
                tokio::select! {
                    end = follow => end,
                    () = stop_requests.next() => Ok(()),
                }
            }
        }
    }
}

/// Prints the item or the value at `path`, or without a path all items with their secrets masked.
async fn get(
    context: &Context,
    namespace: &str,
    path: Option<String>,
    lookup: &Lookup,
    secrets: SecretArgs,
    key: &KeyFileArgs,
) -> Result<()> {
    let store = context.store().await?;
    let config = key.apply(store.config(namespace));
    let (mut items, revision) = config.items().await?;
    if items.is_empty() {
        note_missing(&store, "values").await;
    }

    let show_secrets = secrets.show_secrets;
    let secrets = secrets.of(&store, namespace).await?;

    let Some(path) = path else {
        note_deviations(&config, None).await;
        if show_secrets {
            items = config.decrypt(items).await?;
        }
        for (path, value) in &mut items {
            if let Some(hidden) = secrets.hide_item(path, value) {
                *value = hidden.into();
            }
        }
        let documents = items.iter().map(|(path, value)| with_value(json!({ "path": path }), value));
        return context.printer.print(
            || plain::lines(items.iter().flat_map(|(path, value)| [path.as_bytes(), value])),
            || json!({ "revision": revision, "items": documents.collect::<Value>() }),
        );
    };

    let find = |items: &[_]| lookup.find(items, &path)?.ok_or_else(|| no_item(&path));
    let mut found = find(&items)?;
    note_deviations(&config, Some(&found.item)).await;
    // A value beside an encrypted one needs no key.
    if show_secrets && Secrets::needs_key(&found) {
        items.retain(|(item, _)| *item == found.item);
        found = find(&config.decrypt(items).await?)?;
    }
    let value = &found.value;

    // A script would use a mask as the value.
    if !show_secrets && secrets.hides(&found) {
        return Err(Failure::new(format!(
            "item may contain a secret, pass --show-secrets to print it; path={path:?}"
        )));
    }

    // Redirected output must match the stored value byte for byte.
    let end: &[u8] = if io::stdout().is_terminal() && !value.ends_with(b"\n") { b"\n" } else { b"" };
    context
        .printer
        .print(|| [value, end].concat(), || with_value(json!({ "path": path, "revision": revision }), value))
}

/// Says if readers may run other values than those that are printed.
async fn note_deviations(config: &Config, item: Option<&str>) {
    // Plain keys have no releases, and a user may be allowed to read only the items.
    config.deviations(item).await.iter().flatten().for_each(|sentence| note(sentence));
}

/// Returns the part of a changed path that may be printed. A masked secret is a string in `tree`, and the path ends
/// there, because the names within a secret are hidden too.
fn shown_part<'a>(tree: &Value, path: &'a str) -> &'a str {
    let mut parents = path.match_indices('/').map(|(end, _)| &path[..end]);
    let is_hidden = |parent: &&str| {
        // A JSON pointer writes `~` as `~0`.
        tree.pointer(&format!("/{}", parent.replace('~', "~0"))).is_some_and(Value::is_string)
    };
    parents.find(is_hidden).unwrap_or(path)
}

struct TreeView {
    store: Client,
    namespace: String,
    selection: SelectionArgs,
    secrets: SecretArgs,
}

impl TreeView {
    fn builder(&self) -> ConfigBuilder<Value> {
        let SelectionArgs { layers, profiles, reading, key } = &self.selection;
        let reading = match reading {
            None | Some(ReadingArg::Typed) => Reading::Default,
            Some(ReadingArg::Written) => Reading::Written,
            Some(ReadingArg::Spring) => Reading::Spring,
        };
        let config = self.store.config(&self.namespace);
        let config = if self.secrets.show_secrets { key.apply(config) } else { config.ciphertext_only() };
        let builder = config.typed().passive().reading(reading);
        layers.extends.iter().fold(profiles.select(builder), ConfigBuilder::extends)
    }

    /// Opens the watch, after a warning for each namespace of `--extends` that has no items.
    async fn open(&self) -> Result<ConfigWatch<Value>> {
        for namespace in &self.selection.layers.extends {
            let (items, _) = self.store.config(namespace).items().await?;
            if items.is_empty() {
                note_with_environment(&format!(
                    "namespace of --extends has no items, check its name; namespace={namespace:?}"
                ));
            }
        }
        Ok(self.builder().open().await?)
    }

    /// Reads the secrets of the namespace and of each of its layers.
    async fn read_secrets(&self) -> folkmoot_client::Result<Vec<Secrets>> {
        let mut layers = Vec::new();
        for namespace in self.selection.layers.extends.iter().chain([&self.namespace]) {
            layers.push(self.secrets.of(&self.store, namespace).await?);
        }
        Ok(layers)
    }

    /// Returns `tree` with the secrets of all layers masked. They must have been read after the tree.
    async fn shown(&self, tree: &Value, layers: &[Secrets]) -> Result<Value> {
        if tree.as_object().is_some_and(Map::is_empty) {
            note_missing(&self.store, "values").await;
        }

        let mut tree = tree.clone();
        for secrets in layers {
            // Spring renames some keys, and a schema would miss those.
            if matches!(self.selection.reading, Some(ReadingArg::Spring)) && !secrets.is_empty() {
                return Err(Failure::new(
                    "properties may contain a secret, pass --show-secrets to print them",
                ));
            }
            secrets.hide_tree(&mut tree);
        }
        Ok(tree)
    }

    async fn watch(&self, context: &Context) -> Result<()> {
        let mut config = self.open().await?;
        // A permission that is missing from the start ends the command. Later, that is an outage.
        self.read_secrets().await?;

        let printer = context.printer;
        loop {
            match config.next().await? {
                ConfigEvent::Changed(change) => {
                    let secrets = outlast(async || self.read_secrets().await).await?;
                    let tree = self.shown(&change.new, &secrets).await?;
                    let revision = change.revision;

                    let paths = change.changed_paths;
                    let mut paths: Vec<_> = paths.iter().map(|path| shown_part(&tree, path)).collect();
                    paths.dedup();
                    printer.print(
                        || plain::lines([format!("revision {revision}: {}\n{tree:#}", paths.join(" "))]),
                        || json!({ "revision": revision, "changed": paths, "config": tree }),
                    )?;
                }
                event if !printer.is_json() => note_event(&event),
                ConfigEvent::Rejected(rejection) => {
                    printer.print(
                        Vec::new,
                        || json!({ "revision": rejection.revision, "refused": rejection.error.message() }),
                    )?;
                }
                ConfigEvent::Stale | ConfigEvent::Fresh => {
                    printer.print(Vec::new, || json!({ "stale": config.is_stale() }))?
                }
            }
        }
    }
}
