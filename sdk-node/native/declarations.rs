//! The names that a lifecycle declares.

use folkmoot_bridge as bridge;
use napi::bindgen_prelude::*;
use napi_derive::napi;

use super::call::{call, fail};
use super::client::Client;

#[napi]
pub struct Declarations(bridge::Declarations);

#[napi]
impl Declarations {
    #[napi(factory)]
    pub fn create(client: &Client, service: String, namespace: String) -> Result<Self> {
        Ok(Self(client.0.declarations(service, namespace).map_err(fail)?))
    }

    #[napi]
    pub fn declare<'e>(
        &self,
        env: &'e Env,
        recipes: Vec<String>,
        config: Option<String>,
        cancel: Option<u32>,
    ) -> Result<PromiseRaw<'e, ()>> {
        let declarations = self.0.clone();
        call(env, cancel, async move { declarations.declare(recipes, config).await }, |()| ())
    }

    #[napi]
    pub fn permits(&self, recipe: String) -> Result<bool> {
        self.0.permits(recipe).map_err(fail)
    }

    #[napi]
    pub fn end<'e>(&self, env: &'e Env) -> Result<PromiseRaw<'e, ()>> {
        let declarations = self.0.clone();
        call(env, None, async move { declarations.end().await }, |()| ())
    }
}
