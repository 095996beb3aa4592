//! The environments for the picker, as `folkmoot-oncall` finds them.

use folkmoot_oncall::environments::Environments;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::caller::Caller;
use crate::error::Result;
use crate::large_registry::SCAN_TIMEOUT;
use crate::scan::Readable;

#[derive(Deserialize)]
pub struct List {
    /// The session's `readable_environments`.
    #[serde(default)]
    ranges: Readable,
}

pub async fn list(caller: &Caller, List { ranges }: List) -> Result<Value> {
    let deadline = Instant::now() + SCAN_TIMEOUT;
    let found = Environments::list(&caller.cluster()?, &ranges.scope(), deadline).await?;
    Ok(json!({ "names": found.names, "is_partial": found.is_partial }))
}
