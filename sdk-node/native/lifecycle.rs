//! What a lifecycle learns from its deployment: the environment variables, and the host to advertise.

use folkmoot_bridge as bridge;
use napi::bindgen_prelude::*;
use napi_derive::napi;

use super::call::{call, fail};
use super::client::Client;

#[napi(object, object_from_js = false)]
pub struct LifecycleVariables {
    pub host: Option<String>,
    pub port: Option<u16>,
    /// In seconds.
    pub drain: Option<f64>,
    pub passive: bool,
}

#[napi]
pub fn lifecycle_variables() -> Result<LifecycleVariables> {
    let bridge::LifecycleVariables { host, port, drain, passive } =
        bridge::lifecycle_variables().map_err(fail)?;
    Ok(LifecycleVariables { host, port, drain: drain.map(|drain| drain.as_secs_f64()), passive })
}

#[napi]
pub fn advertised_host<'e>(
    env: &'e Env,
    client: &Client,
    listening: Vec<String>,
    port: Option<u16>,
    cancel: Option<u32>,
) -> Result<PromiseRaw<'e, String>> {
    let client = client.0.clone();
    call(env, cancel, async move { client.advertised_host(listening, port).await }, |host| host)
}
