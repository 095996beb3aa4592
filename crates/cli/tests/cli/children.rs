//! Commands that run a child process: the child's whole process group ends with them.

use std::io::Write as _;
use std::process::{Command, Stdio};

use rustix::process::Signal;

use crate::support::{Process, Server, eventually};

/// A script whose work runs in a second process, which ignores SIGTERM and prints its id.
const JOB: &str = r#"sh -c 'trap "" TERM; echo worker $$; exec sleep 600'; true"#;

/// Starts `folkmoot LINE -- JOB`, and returns it with the id of the worker.
fn start(server: &Server, line: &str) -> (Process, String) {
    let mut holder = crate::support::spawn(server.command(line.split(' ')).args(["--", "sh", "-c", JOB]));
    let mut lines = holder.lines();
    let worker = std::iter::repeat_with(|| lines.next()).find(|line| line.starts_with("worker "));
    (holder, worker.expect("is endless").replace("worker ", ""))
}

fn is_running(id: &str) -> bool {
    let state = Command::new("ps").args(["-o", "stat=", "-p", id]).output().expect("ps runs").stdout;
    state.first().is_some_and(|state| *state != b'Z')
}

#[test]
fn m_12_the_process_group_ends_on_every_signal_in_every_command() {
    let server = Server::start();
    server.text(["put", "k", "v"]);
    for command in
        ["lock --ttl 600 N", "elect --ttl 600 N v", "registry register --drain 1ms N h:1", "watch --rev 1 k"]
    {
        for signal in [Signal::TERM, Signal::INT, Signal::USR1, Signal::ALARM, Signal::VTALARM, Signal::KILL]
        {
            let line = command.replacen(" --", " --kill-after 50ms --", 1);
            let (mut holder, worker) =
                start(&server, &line.replace('N', &format!("{}{}", &line[..1], signal.as_raw())));
            assert!(is_running(&worker));
            holder.signal(signal);
            match holder.wait().code() {
                Some(_) => assert!(!is_running(&worker), "{line}: {signal:?}"),
                None => eventually("the watchdog kills the worker", || !is_running(&worker)),
            }
        }
    }
}

#[test]
fn m_12_the_work_of_a_paused_holder_ends_with_its_session() {
    let server = Server::start();
    let (holder, worker) = start(&server, "lock --ttl 5 --kill-after 1h l");
    holder.signal(Signal::STOP);
    eventually("the watchdog kills the worker", || !is_running(&worker));
}

#[test]
fn m_12_background_processes_end_before_the_lock_is_released() {
    let server = Server::start();
    let output = server.run(["lock", "l", "sh", "-c", "sleep 600 >/dev/null 2>&1 & printf $!"]);
    assert!(output.status.success());
    assert!(!is_running(&String::from_utf8_lossy(&output.stdout)));
}

#[test]
fn m_12_a_command_can_read_the_terminal_and_gives_it_back() {
    let server = Server::start();
    let lock = format!("'{}' --endpoints {} lock l", env!("CARGO_BIN_EXE_folkmoot"), server.endpoint());
    let read = "sh -c 'read word; echo got-$word'";
    let mut terminal = Command::new("python3")
        .args(["-c", "import pty, sys; pty.spawn(sys.argv[1:])", "sh", "-c"])
        .arg(format!("{lock} {read}; {lock} {read} | cat; {read}"))
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .expect("python3 runs");
    terminal.stdin.as_mut().unwrap().write_all(b"a\nb\nc\n").unwrap();
    let screen = String::from_utf8(terminal.wait_with_output().unwrap().stdout).unwrap();
    assert!(screen.ends_with("got-a\r\ngot-b\r\ngot-c\r\n"), "{screen:?}");
}
