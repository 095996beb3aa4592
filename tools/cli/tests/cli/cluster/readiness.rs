//! No readiness check succeeds before the client port answers.

use folkmoot_harness::Port;

use super::member::{Members, eventually, run_text};
use crate::support::exchange;

/// Returns `/health`, each check of `/readyz`, and `/readyz` without each subset of its checks.
fn probes() -> Vec<String> {
    let checks = ["data_corruption", "serializable_read", "non_learner", "linearizable_read"];
    let without = |subset: u8| {
        let excluded =
            (0..4).filter(|at| subset & (1 << at) != 0).map(|at| format!("exclude={}", checks[at]));
        format!("/readyz?{}", excluded.collect::<Vec<_>>().join("&"))
    };
    let single = checks.map(|check| format!("/readyz/{check}"));
    single.into_iter().chain((0..16).map(without)).chain(["/health".into()]).collect()
}

/// Returns whether the probe succeeds; `None` while the port is closed.
fn succeeds(port: &Port, path: &str) -> Option<bool> {
    let response = exchange(port.address(), &format!("GET {path} HTTP/1.0\r\n\r\n")).ok()?;
    Some(response.split(' ').nth(1)? == "200")
}

#[test]
fn a_member_is_ready_only_after_its_start_is_complete() {
    let mut members = Members::prepare(3, "one");
    let ports = [(); 3].map(|()| Port::reserve().expect("there are free ports"));
    for (member, port) in members.0.iter_mut().zip(&ports) {
        member.process.settings.flags.push(format!("--listen-metrics-urls=http://{}", port.address()));
        member.process.settings.flags.push("--feature-gates=InitialCorruptCheck=true".into());
    }
    let mut members = members.started();
    // A rolling restart, with writes that the member misses.
    for (at, path) in ["/readyz", "/health", "/readyz/linearizable_read"].into_iter().enumerate() {
        members.0[at].process.stop();
        run_text(&members.0[(at + 1) % 3].endpoint(), ["put", "a", "1"]);
        members.0[at].spawn();
        eventually(path, || succeeds(&ports[at], path)?.then_some(()));
        let log = members.0[at].log();
        assert!(
            log.contains("no corruption found") && log.contains("published local member"),
            "{path}: {log}"
        );
        for path in probes() {
            eventually(&path, || succeeds(&ports[at], &path)?.then_some(()));
        }
    }
    // Without a quorum, the start does not end.
    for member in &mut members.0 {
        member.process.kill();
    }
    members.0[0].spawn();
    for path in ["/livez", "/health?serializable=true"] {
        assert!(eventually(path, || succeeds(&ports[0], path)), "{path}");
    }
    for path in probes() {
        assert_eq!(succeeds(&ports[0], &path), Some(false), "{path}");
    }
}
