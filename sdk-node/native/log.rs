//! Passes the log records of the client to JavaScript.

use std::sync::Arc;

use folkmoot_bridge::{Log, LogLevel, LogRecord};
use napi::bindgen_prelude::*;
use napi::threadsafe_function::ThreadsafeFunctionCallMode;
use napi_derive::napi;
use parking_lot::Mutex;
use serde_json::json;

use super::call::{Weak, text, weak};

/// Listeners, one for each thread that has loaded this module. Each record goes to only one listener.
static LISTENERS: Mutex<Vec<Weak<String>>> = Mutex::new(Vec::new());

struct Listeners;

impl Log for Listeners {
    fn log(&self, record: LogRecord) {
        let level = match record.level {
            LogLevel::Info => "info",
            LogLevel::Warning => "warn",
            LogLevel::Error => "error",
        };
        let record = json!({
            "level": level,
            "line": record.message,
            "message": record.fact,
            "fields": record.fields,
            "error": record.error.as_ref().map(text),
        });

        let mut listeners = LISTENERS.lock();
        // Calling a listener fails if its thread has exited. Remove it and try the next one.
        while let Some(first) = listeners.first() {
            if first.call(record.to_string(), ThreadsafeFunctionCallMode::NonBlocking) == Status::Ok {
                return;
            }
            listeners.remove(0);
        }
    }
}

/// Passes the log records of the client to a function, as JSON.
#[napi]
pub fn on_log(callback: Function<String, ()>) -> Result<()> {
    LISTENERS.lock().push(weak(&callback)?);
    folkmoot_bridge::log_to(Arc::new(Listeners));
    Ok(())
}
