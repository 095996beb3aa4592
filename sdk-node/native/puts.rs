//! Puts whose responses are passed to JavaScript in batches.
//!
//! A promise that is settled from another thread requires its own threadsafe function, which costs more than the put.
//! So each put without options gets a request number instead. JavaScript stores the promises by number, and is woken
//! once per batch of completed puts.

use std::sync::Arc;

use folkmoot_bridge as bridge;
use napi::bindgen_prelude::*;
use napi::threadsafe_function::ThreadsafeFunctionCallMode;
use napi_derive::napi;
use parking_lot::Mutex;

use super::call::{Weak, fail, text, weak};
use super::client::Client;

/// The puts that have completed since the last call of `take`.
#[napi(object)]
pub struct PutsDone {
    /// Numbers of the puts that succeeded.
    pub puts: Vec<u32>,
    /// For each of them, the four numbers of its header: cluster id, member id, revision, Raft term.
    pub headers: BigUint64Array,
    /// Numbers of the puts that failed.
    pub failed: Vec<u32>,
    /// Their errors, as JSON.
    pub errors: Vec<String>,
}

struct Shared {
    done: Mutex<Vec<(u32, std::result::Result<bridge::Header, bridge::BridgeError>)>>,
    tell: Weak<()>,
}

/// The puts of one JavaScript environment.
#[napi]
pub struct Puts(Arc<Shared>);

#[napi]
impl Puts {
    /// `tell` is called when there are completed puts to take.
    #[napi(constructor)]
    pub fn new(tell: Function<(), ()>) -> Result<Self> {
        Ok(Self(Arc::new(Shared { done: Mutex::default(), tell: weak(&tell)? })))
    }

    #[napi]
    pub fn begin(&self, client: &Client, number: u32, key: &[u8], value: &[u8]) -> Result<()> {
        let put = bridge::Put::new(key, value);
        let client = client.0.clone();
        let shared = self.0.clone();
        let call = async move {
            let outcome = client.put(put).await.map(|response| response.header);
            let mut done = shared.done.lock();
            done.push((number, outcome));
            if done.len() == 1 {
                drop(done);
                shared.tell.call((), ThreadsafeFunctionCallMode::NonBlocking);
            }
        };
        bridge::spawn_short(bridge::with_parent(super::trace::current(), call)).map_err(fail)?;
        Ok(())
    }

    #[napi]
    pub fn take(&self) -> PutsDone {
        let done = std::mem::take(&mut *self.0.done.lock());
        let mut puts = Vec::with_capacity(done.len());
        let mut failed = Vec::new();
        let mut errors = Vec::new();
        let mut headers = Vec::with_capacity(done.len() * 4);
        for (number, outcome) in done {
            match outcome {
                Ok(header) => {
                    let revision = header.revision.cast_unsigned();
                    headers.extend([header.cluster_id, header.member_id, revision, header.raft_term]);
                    puts.push(number);
                }
                Err(error) => {
                    failed.push(number);
                    errors.push(text(&error));
                }
            }
        }
        PutsDone { puts, headers: headers.into(), failed, errors }
    }
}
