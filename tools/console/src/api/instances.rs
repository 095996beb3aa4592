//! What one instance is doing, as `folkmoot-oncall` finds it.

use folkmoot_oncall::instance::Activity;
use serde::Deserialize;
use tokio::time::Instant;

use crate::caller::Caller;
use crate::error::Result;
use crate::large_registry::SCAN_TIMEOUT;
use crate::scan::Readable;

#[derive(Deserialize)]
pub struct Get {
    id: String,
    #[serde(default)]
    readable: Readable,
}

pub async fn get(caller: &Caller, Get { id, readable }: Get) -> Result<Activity> {
    let deadline = Instant::now() + SCAN_TIMEOUT;
    Ok(Activity::read(&caller.store()?, &readable.scope(), &id, deadline).await?)
}
