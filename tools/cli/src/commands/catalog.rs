//! The catalog of recipes, for the commands that list one kind of them.

use folkmoot_client::{Client, RecipeKind};

use crate::failure::Result;
use crate::output::log_warnings;

/// Returns the recorded names of the recipes of one kind.
pub async fn recipe_names(store: &Client, prefix: &str, kind: RecipeKind) -> Result<Vec<String>> {
    log_warnings();
    let recipes = store.recipes(prefix).await?.into_iter();
    Ok(recipes.filter(|(_, recorded)| *recorded == kind).map(|(name, _)| name).collect())
}
