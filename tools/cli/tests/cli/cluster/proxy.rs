//! A proxy in front of a cluster whose members change.

use folkmoot_harness::Port;

use super::member::{Members, eventually, run_text};
use crate::support::{folkmoot, spawn_with_log};

#[test]
fn a_proxy_with_auto_sync_survives_the_replacement_of_all_members() {
    let mut members = Members::start(1, "one");
    run_text(&members.endpoints(), ["put", "a", "1"]);
    let port = Port::reserve().expect("there are free ports");
    let address = port.address().to_string();
    let log = members.0[0].process.settings.log.with_extension("proxy");
    let mut command = folkmoot(["grpc-proxy", "start", "--endpoints-auto-sync-interval", "100ms"]);
    let _proxy =
        spawn_with_log(command.args(["--listen-addr", &address, "--endpoints", &members.endpoints()]), &log);
    let wait_for = |text: String| eventually(&text, || std::fs::read_to_string(&log).ok()?.find(&text));
    for name in ["m1", "m2"] {
        let mut new = members.joiner(name);
        let old = members.0.remove(0);
        run_text(&old.endpoint(), ["member", "add", name, "--peer-urls", &new.process.settings.peer_url()]);
        new.start();
        wait_for(new.endpoint());
        run_text(&new.endpoint(), ["member", "remove", &old.id()]);
        wait_for(format!(r#""endpoints":"http://{}""#, new.endpoint()));
        drop(old);
        assert_eq!(run_text(&address, ["get", "a"]), "a\n1\n");
        members.0.push(new);
    }
}
