//! Wraps `etcdctl` as a client (actor) for the conformance scenarios, to show that `etcdctl lock` and `etcdctl elect`
//! interoperate with the SDKs' locks and elections. Supports no other operations.

use std::collections::HashMap;
use std::process::{ExitCode, Stdio};
use std::sync::Arc;

use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, Lines};
use tokio::process::{Child, ChildStdout, Command};
use tokio::sync::{Mutex, mpsc};

/// A running `etcdctl` process.
struct Running {
    child: Child,
    lines: Lines<BufReader<ChildStdout>>,
}

impl Running {
    async fn line(&mut self) -> Result<String, String> {
        match self.lines.next_line().await {
            Ok(Some(line)) => Ok(line),
            Ok(None) => Err(format!("etcdctl exited: {:?}", self.child.wait().await)),
            Err(error) => Err(error.to_string()),
        }
    }

    /// Sends a signal and waits for the process to exit. After SIGINT it releases its lock or leadership; after
    /// SIGKILL its key remains until the lease expires.
    async fn end(mut self, signal: Signal) -> Result<Value, String> {
        if let Some(pid) = self.child.id().and_then(|id| Pid::from_raw(id as i32)) {
            kill_process(pid, signal).map_err(|error| error.to_string())?;
        }
        self.child.wait().await.map_err(|error| error.to_string())?;
        Ok(json!({ "held": true }))
    }
}

#[derive(Default)]
struct Actor {
    endpoints: Mutex<String>,
    open: Mutex<HashMap<String, Arc<Mutex<Option<Running>>>>>,
}

impl Actor {
    async fn start(&self, arguments: &[&str]) -> Result<Running, String> {
        let mut command = Command::new("etcdctl");
        command.env("ETCDCTL_API", "3").arg("--endpoints").arg(&*self.endpoints.lock().await).args(arguments);
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null()).kill_on_drop(true);
        let mut child = command.spawn().map_err(|error| format!("etcdctl does not start: {error}"))?;
        let lines = BufReader::new(child.stdout.take().ok_or("etcdctl has no output")?).lines();
        Ok(Running { child, lines })
    }

    async fn take(&self, args: &Value) -> Result<Running, String> {
        let open = self.open.lock().await.remove(args["handle"].as_str().unwrap_or_default());
        let running = open.ok_or_else(|| format!("unknown handle={}", args["handle"]))?;
        let running = running.lock().await.take();
        running.ok_or_else(|| "it has exited".into())
    }

    async fn run(&self, op: &str, args: &Value, save: &Value) -> Result<Value, String> {
        let text = |name: &str| args[name].as_str().unwrap_or_default();
        let ttl = "--ttl=5";
        let (running, result) = match op {
            "hello" => {
                let endpoints: Vec<_> =
                    args["endpoints"].as_array().into_iter().flatten().filter_map(Value::as_str).collect();
                *self.endpoints.lock().await = endpoints.join(",");
                return Ok(json!({ "language": "etcdctl", "version": "" }));
            }
            "mutex.lock" => {
                let mut running = self.start(&["lock", ttl, text("name")]).await?;
                let key = running.line().await?;
                (running, json!({ "key": key }))
            }
            "election.campaign" => {
                let mut running = self.start(&["elect", text("name"), text("value")]).await?;
                let key = running.line().await?;
                let value = running.line().await?;
                (running, json!({ "key": key, "value": value }))
            }
            "election.observe" => (self.start(&["elect", "--listen", text("name")]).await?, json!({})),
            "stream.next" => {
                let open = self.open.lock().await.get(text("handle")).cloned();
                let open = open.ok_or("unknown handle")?;
                let mut running = open.lock().await;
                let running = running.as_mut().ok_or("it has exited")?;
                let key = running.line().await?;
                let value = running.line().await?;
                return Ok(json!({ "event": "elected", "leader": { "key": key, "value": value } }));
            }
            "mutex.unlock" | "election.resign" => return self.take(args).await?.end(Signal::INT).await,
            "guard.drop" | "stream.close" => return self.take(args).await?.end(Signal::KILL).await,
            "bye" => {
                let open: Vec<_> = self.open.lock().await.drain().map(|(_, open)| open).collect();
                for open in open {
                    if let Some(running) = open.lock().await.take() {
                        running.end(Signal::INT).await?;
                    }
                }
                return Ok(json!({}));
            }
            _ => return Err(format!("etcdctl does not support {op}")),
        };
        let save = save.as_str().ok_or_else(|| format!("{op} requires save"))?;
        self.open.lock().await.insert(save.to_owned(), Arc::new(Mutex::new(Some(running))));
        Ok(result)
    }
}

#[tokio::main]
async fn main() -> ExitCode {
    let (answers, mut ready) = mpsc::unbounded_channel::<Value>();
    tokio::spawn(async move {
        let mut out = tokio::io::stdout();
        while let Some(answer) = ready.recv().await {
            // Write errors are ignored: the driver has closed the pipe and needs no more answers.
            let _ = out.write_all(format!("{answer}\n").as_bytes()).await;
            let _ = out.flush().await;
        }
    });
    let actor = Arc::new(Actor::default());
    let mut calls = tokio::task::JoinSet::new();
    let mut lines = BufReader::new(tokio::io::stdin()).lines();
    while let Ok(Some(line)) = lines.next_line().await {
        let line: Value = serde_json::from_str(&line).unwrap_or_default();
        let actor = actor.clone();
        let answers = answers.clone();
        calls.spawn(async move {
            let done = actor.run(line["op"].as_str().unwrap_or_default(), &line["args"], &line["save"]).await;
            let answer = match done {
                Ok(result) => json!({ "id": line["id"], "result": result }),
                Err(text) => json!({ "id": line["id"], "fault": text }),
            };
            let _ = answers.send(answer);
        });
    }
    // Processes that still run are killed when they are dropped.
    calls.shutdown().await;
    actor.open.lock().await.clear();
    ExitCode::SUCCESS
}
