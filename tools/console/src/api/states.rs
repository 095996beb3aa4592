//! Lists of jobs, queues and configurations: the first names that match a filter, each with its state.

use folkmoot_client::unstable::decode::recorded_recipe;
use folkmoot_client::unstable::{CATALOG_PREFIX, is_over_limit, limit_reads};
use folkmoot_client::{Client, ErrorKind, RecipeKind};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::short;
use crate::error::Result;
use crate::scan::{Content, Readable, Scan};

/// The state of each row costs a request or more, so a long list needs a filter.
const ROWS_MAX: usize = 200;
/// A row with a longer name is left out.
const NAME_BYTES_MAX: usize = 1024;
/// Bytes that may be read for one row. With the concurrent reads, that is the limit of any call.
const ROW_BYTES_MAX: usize = 4 << 20;
const CONCURRENT_READS: usize = 4;

#[derive(Deserialize)]
pub struct Filter {
    filter: String,
    #[serde(default)]
    pub readable: Readable,
}

#[derive(Serialize)]
pub struct States {
    rows: Vec<Row>,
    /// Matching names without a row.
    omitted: usize,
}

#[derive(Serialize)]
struct Row {
    name: String,
    state: Value,
    /// The reason why the state could not be read.
    error: Option<String>,
}

/// The names that get a row.
pub struct Names {
    filter: String,
    kept: Vec<String>,
    omitted: usize,
}

impl Names {
    pub fn new(filter: &Filter) -> Self {
        Self { filter: filter.filter.trim().to_lowercase(), kept: Vec::new(), omitted: 0 }
    }

    /// Returns the names of the readable recipes of a kind, from the index.
    pub async fn of_recipes(store: &Client, filter: &Filter, kind: RecipeKind) -> Result<Self> {
        let scope = filter.readable.scope();
        let mut names = Self::new(filter);
        let mut scan = Scan::new(store, filter.readable.within(CATALOG_PREFIX.as_bytes()), Content::Keys);
        while let Some(page) = scan.next().await? {
            for (name, recorded) in page.iter().filter_map(|kv| recorded_recipe(&kv.key)) {
                if recorded == kind && scope.covers(&format!("{name}/")) {
                    names.add(name);
                }
            }
        }
        Ok(names)
    }

    /// Keeps a name if it contains the filter, in any case, and the list has room.
    pub fn add(&mut self, name: String) {
        if !name.to_lowercase().contains(&self.filter) {
            return;
        }
        if self.kept.len() < ROWS_MAX && name.len() <= NAME_BYTES_MAX {
            self.kept.push(name);
        } else {
            self.omitted += 1;
        }
    }

    /// Reads the state of each name. One that is damaged, forbidden or too large has the error in its row.
    pub async fn states<F>(self, read: impl Fn(String) -> F) -> Result<States>
    where
        F: Future<Output = folkmoot_client::Result<Value>>,
    {
        let row = |name: String| {
            let state = limit_reads(ROW_BYTES_MAX, read(name.clone()));
            async move {
                match state.await {
                    Ok(state) => Ok(Row { name, state, error: None }),
                    Err(error) if concerns_one_row(&error) => {
                        Ok(Row { name, state: Value::Null, error: Some(short(error.message().as_bytes())) })
                    }
                    Err(error) => Err(error),
                }
            }
        };
        let rows = stream::iter(self.kept).map(row).buffered(CONCURRENT_READS).try_collect().await?;
        Ok(States { rows, omitted: self.omitted })
    }
}

/// Returns whether the other rows can still be read after this error.
fn concerns_one_row(error: &folkmoot_client::Error) -> bool {
    use ErrorKind::{
        Conflict, FailedPrecondition, InvalidArgument, InvalidConfig, NotFound, PermissionDenied,
    };
    is_over_limit(error)
        || matches!(
            error.kind(),
            Conflict | FailedPrecondition | InvalidArgument | InvalidConfig | NotFound | PermissionDenied
        )
}
