//! An actor: a process that executes single operations of an SDK. Calls and answers are JSON objects, one per line.

use std::collections::HashMap;
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};
use serde_json::{Map, Value, json};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::process::{Child, ChildStdin, Command};
use tokio::sync::oneshot;

use crate::scenario::Happening;
use crate::scope::Scope;

const END_MAX: Duration = Duration::from_secs(10);
const ABANDON_MAX: Duration = Duration::from_secs(2);

/// Name of a language, and the command that starts its actors.
#[derive(Clone, Debug)]
pub struct Language {
    pub name: String,
    pub command: Vec<String>,
    pub scope: Scope,
}

impl Language {
    /// Parses `NAME=COMMAND ARGUMENTS`.
    pub fn parse(text: &str) -> Result<Self, String> {
        let (name, command) = text.split_once('=').ok_or("expected NAME=COMMAND")?;
        let command: Vec<_> = command.split_whitespace().map(str::to_owned).collect();
        if name.is_empty() || command.is_empty() {
            return Err("expected NAME=COMMAND".into());
        }
        Ok(Self { name: name.to_owned(), command, scope: Scope::default() })
    }

    /// Returns the actor `folkmoot-conformance-<name>` in the directory of the current executable.
    pub fn built_in(name: &str) -> Result<Self, String> {
        let here = std::env::current_exe().map_err(|error| error.to_string())?;
        let program = here.with_file_name(format!("folkmoot-conformance-{name}"));
        let command = vec![program.to_string_lossy().into_owned()];
        Ok(Self { name: name.to_owned(), command, scope: Scope::default() })
    }
}

type Pending = Arc<Mutex<Option<HashMap<u64, oneshot::Sender<Value>>>>>;

/// A running actor.
pub struct Adapter {
    child: tokio::sync::Mutex<Child>,
    pid: Pid,
    input: tokio::sync::Mutex<Option<ChildStdin>>,
    /// Calls without an answer; `None` after the process has ended.
    pending: Pending,
    next: AtomicU64,
}

impl Adapter {
    pub fn start(language: &Language, instance_id: &str) -> Result<Self, String> {
        let mut command = Command::new(&language.command[0]);
        command.args(&language.command[1..]).stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true);
        command.env("FOLKMOOT_INSTANCE_ID", instance_id);
        let started = command.spawn();
        let mut child = started.map_err(|error| format!("{error} command={:?}", language.command))?;
        let pid =
            child.id().and_then(|id| Pid::from_raw(id as i32)).ok_or("the actor's process has no id")?;
        let input = child.stdin.take();
        let mut lines = BufReader::new(child.stdout.take().expect("is piped")).lines();
        let pending: Pending = Arc::new(Mutex::new(Some(HashMap::new())));
        let waiting = pending.clone();
        tokio::spawn(async move {
            while let Ok(Some(line)) = lines.next_line().await {
                let answer: Value = serde_json::from_str(&line).unwrap_or_default();
                let id = answer["id"].as_u64();
                let call = waiting.lock().as_mut().zip(id).and_then(|(calls, id)| calls.remove(&id));
                // Ignore a line that matches no pending call. If the line was a malformed response, its call stays
                // unanswered, which fails the scenario.
                call.map(|call| call.send(answer));
            }
            waiting.lock().take();
        });
        let child = tokio::sync::Mutex::new(child);
        let input = tokio::sync::Mutex::new(input);
        Ok(Self { child, pid, input, pending, next: AtomicU64::new(1) })
    }

    async fn send(&self, line: &Value) -> Result<(), String> {
        let mut input = self.input.lock().await;
        let Some(input) = input.as_mut() else { return Err("the actor has exited".into()) };
        let line = format!("{line}\n");
        input.write_all(line.as_bytes()).await.map_err(|error| format!("cannot write to the actor: {error}"))
    }

    /// Sends a call. Returns the call's id and a receiver for the response.
    pub async fn begin(
        &self,
        op: &str,
        args: &Map<String, Value>,
        save: Option<&str>,
    ) -> Result<(u64, oneshot::Receiver<Value>), String> {
        let id = self.next.fetch_add(1, Ordering::Relaxed);
        let (answer, answered) = oneshot::channel();
        match &mut *self.pending.lock() {
            Some(calls) => calls.insert(id, answer),
            None => return Err("the actor has exited".into()),
        };
        self.send(&json!({ "id": id, "op": op, "args": args, "save": save })).await?;
        Ok((id, answered))
    }

    pub async fn call(
        &self,
        op: &str,
        args: &Map<String, Value>,
        save: Option<&str>,
    ) -> Result<Value, String> {
        let (_, answered) = self.begin(op, args, save).await?;
        answered.await.map_err(|_| format!("the actor exited before it responded to {op}"))
    }

    pub async fn cancel(&self, id: u64) -> Result<(), String> {
        self.send(&json!({ "cancel": id })).await
    }

    pub fn happen(&self, what: Happening) -> Result<(), String> {
        let signal = match what {
            Happening::Pause => Signal::STOP,
            Happening::Resume => Signal::CONT,
            Happening::Kill => Signal::KILL,
        };
        kill_process(self.pid, signal).map_err(|error| format!("cannot signal the actor: {error}"))?;

        // On a busy machine, the other threads run on until one has received the signal.
        if signal == Signal::STOP {
            let events = WaitIdOptions::STOPPED | WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
            rustix::io::retry_on_intr(|| waitid(WaitId::Pid(self.pid), events))
                .map_err(|error| format!("cannot wait for the pause of the actor: {error}"))?;
        }
        Ok(())
    }

    /// Ends the process. Its stdin is closed first, which gives it a chance to stop its own children. It is killed if
    /// it is still running 2 seconds later.
    pub async fn abandon(&self) {
        self.input.lock().await.take();
        let mut child = self.child.lock().await;
        if matches!(child.try_wait(), Ok(Some(_))) {
            return;
        }
        // Resume the process in case the scenario paused it with SIGSTOP.
        let _ = kill_process(self.pid, Signal::CONT);
        if tokio::time::timeout(ABANDON_MAX, child.wait()).await.is_err() {
            let _ = child.kill().await;
        }
    }

    /// Closes the input of the process and waits until it exits, at most 10 seconds.
    pub async fn end(&self) -> Result<(), String> {
        self.input.lock().await.take();
        let mut child = self.child.lock().await;
        match tokio::time::timeout(END_MAX, child.wait()).await {
            Ok(Ok(status)) if status.success() => Ok(()),
            Ok(Ok(status)) => Err(format!("the actor failed: {status}")),
            Ok(Err(error)) => Err(error.to_string()),
            Err(_) => Err(format!("the actor did not exit within {END_MAX:?} after its last call")),
        }
    }
}
