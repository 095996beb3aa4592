//! The environments of a store: `environment list`.

use clap::{Args, Subcommand};
use folkmoot_client::{Client, Get};
use folkmoot_oncall::Scope;
use folkmoot_oncall::environments::{ENVIRONMENTS_MAX, Environments, prefix_of};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use serde_json::json;
use tokio::time::Instant;

use super::problem::scope_until;
use crate::context::Context;
use crate::failure::{Failure, Result};
use crate::output::note;

const TITLES: [&str; 4] = ["NAME", "KEYS", "READABLE", "SELECTED"];
const CONCURRENT_READS: usize = 8;

/// List the environments, such as prod and staging
#[derive(Args)]
#[command(after_help = "Examples:\n  folkmoot environment list")]
pub struct EnvironmentArgs {
    #[command(subcommand)]
    command: EnvironmentCommand,
}

#[derive(Subcommand)]
enum EnvironmentCommand {
    /// List the environments that you may read, each with the number of its keys
    ///
    /// An environment exists while it has a key. One that your permissions name is listed even without any.
    #[command(after_help = "\
Examples:
  folkmoot environment list
  folkmoot environment list -w json | jq -r '.[].name'")]
    List,
}

struct Row {
    name: String,
    /// The keys that the user may read.
    keys: i64,
    is_fully_readable: bool,
    is_selected: bool,
}

impl EnvironmentArgs {
    pub(super) async fn run(self, context: &Context) -> Result<()> {
        let EnvironmentCommand::List = self.command;
        let selected = context.store().await?;
        let store = selected.in_environment("")?;
        let deadline = Instant::now() + context.connect.command_timeout;
        let scope = scope_until(&store, deadline).await?;
        let Environments { names, is_partial } = Environments::list(&store, &scope, deadline).await?;

        let reads = stream::iter(names).map(|name| Row::read(&store, &scope, name, selected.environment()));
        let rows: Vec<_> = reads.buffered(CONCURRENT_READS).try_collect().await?;
        let document = || rows.iter().map(Row::document).collect();
        context.printer.print_list(TITLES, rows.iter().map(Row::cells), document)?;

        if is_partial {
            return Err(Failure::new(format!(
                "list is incomplete, raise --command-timeout or delete unused environments limit={ENVIRONMENTS_MAX}"
            )));
        }
        if rows.is_empty() && scope != Scope::all() {
            note("no environments that this user may read");
        } else if rows.is_empty() {
            note("no environments; one begins with the first key that is written with --environment NAME");
        }
        Ok(())
    }
}

impl Row {
    async fn read(store: &Client, scope: &Scope, name: String, selected: Option<&str>) -> Result<Self> {
        let prefix = prefix_of(&name);
        let mut keys = 0;
        for range in scope.within(&prefix) {
            keys += store.get(Get::new(range).count_only()).await?.count;
        }
        Ok(Self {
            is_selected: selected == Some(name.as_str()),
            name,
            keys,
            is_fully_readable: scope.covers(&prefix),
        })
    }

    fn cells(&self) -> [String; 4] {
        let readable = if self.is_fully_readable { "all" } else { "a part" };
        let selected = if self.is_selected { "yes" } else { "" };
        [self.name.clone(), self.keys.to_string(), readable.to_owned(), selected.to_owned()]
    }

    fn document(&self) -> serde_json::Value {
        let Self { name, keys, is_fully_readable, is_selected } = self;
        json!({ "name": name, "keys": keys, "is_fully_readable": is_fully_readable, "is_selected": is_selected })
    }
}
