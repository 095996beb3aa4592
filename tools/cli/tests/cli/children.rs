//! Commands that run a child process: all processes of the child end with them.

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

/// Starts one worker for each way of leaving the process group, and then waits for its input. The workers ignore
/// SIGTERM, and keep the file `work` locked while any of them runs.
#[cfg(target_os = "linux")]
const ESCAPING_JOB: &str = r#"
    exec 9>work; flock 9
    worker='trap "" TERM; echo worker; exec sleep 60'
    timeout 60 sh -c "$worker" &
    setsid sh -c "$worker" &
    (setsid env -i sh -c "$worker" &)
    (setsid timeout 60 setsid sh -c "$worker" &)
    read line
"#;

#[cfg(target_os = "linux")]
#[test]
fn m_12_s_17_the_watchdog_revokes_the_lease_with_a_rotated_token_but_no_other_client_does() {
    const ROOT: &str = "--user=root:pw";
    let server = Server::start();
    server.text(["user", "add", "root:pw"]);
    server.text(["role", "add", "app"]);
    server.text(["role", "permit", "app", "--lock", "l"]);
    server.text(["auth", "enable"]);

    let file = server.folder.path().join("token");
    let password_file = format!("--password-file={}", file.display());
    let issue = |name| std::fs::write(&file, server.text([ROOT, "token", "create", name, "--role=app"]));
    issue("old").expect("is writable");
    let (holder, _) = start(&server, &format!("--user=token {password_file} lock --ttl=600 l"));
    let key = server.text([ROOT, "get", "l/", "--prefix", "--keys-only"]);
    let lease = key.trim().strip_prefix("l/").expect("names the lease");

    issue("new").expect("is writable");
    let refused = server.run(["--user=token", &password_file, "lease", "revoke", lease]);
    assert!(String::from_utf8_lossy(&refused.stderr).contains("the lease belongs to another"), "{refused:?}");

    holder.signal(Signal::KILL);
    eventually("the release", || server.json([ROOT, "lease", "list"])["leases"][0].is_null());
}

#[cfg(target_os = "linux")]
#[test]
fn m_12_work_that_leaves_the_process_group_ends_before_the_lease() {
    use std::io::{BufRead as _, BufReader};

    use rustix::process::{Pid, kill_process};

    const WORKERS: usize = 4;
    let server = Server::start();
    let commands = [
        "lock --kill-after=50ms l",
        "elect --kill-after=50ms e v",
        "every --kill-after=50ms --grace=1ms j 100ms",
    ];

    for command in commands {
        for ending in [Some(Signal::TERM), Some(Signal::KILL), None] {
            // A job would go on with its next tick.
            if ending.is_none() && command.starts_with("every") {
                continue;
            }
            let mut job = server.command(command.replacen(' ', " --ttl=600 ", 1).split(' '));
            job.args(["--", "sh", "-c", ESCAPING_JOB]).current_dir(server.folder.path());
            let mut holder = job.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("starts");
            let output = BufReader::new(holder.stdout.take().expect("is piped"));
            assert_eq!(output.lines().take(WORKERS).count(), WORKERS);

            match ending {
                Some(signal) => kill_process(Pid::from_child(&holder), signal).expect("runs"),
                None => writeln!(holder.stdin.as_mut().expect("is piped")).expect("is read"),
            }
            eventually("the release", || server.json(["lease", "list"])["leases"][0].is_null());

            let work = std::fs::File::open(server.folder.path().join("work")).expect("was created");
            assert!(work.try_lock().is_ok(), "{command}: {ending:?}");
            holder.wait().expect("is a child");
        }
    }
}

#[cfg(target_os = "linux")]
#[test]
fn m_12_an_orphan_receives_sigterm_only_after_its_parent_has_ended() {
    let server = Server::start();
    let job = r#"
        trap 'sleep 0.2; echo parent; exit' TERM
        setsid sh -c 'trap "echo orphan; exit" TERM; echo ready; for i in $(seq 600); do sleep 0.1; done' &
        wait
    "#;
    let mut holder = server.spawn(["lock", "--kill-after=1h", "l", "sh", "-c", job]);
    let mut lines = holder.lines();
    assert_eq!(lines.next(), "ready");

    holder.signal(Signal::TERM);

    assert_eq!([lines.next(), lines.next()], ["parent", "orphan"]);
    holder.wait();
}

#[cfg(target_os = "linux")]
#[test]
fn m_12_a_command_does_not_outlive_its_watchdog() {
    let server = Server::start();
    // The watchdog closes its output once it has reported the start.
    let job =
        "until [ /proc/$PPID/fd/1 -ef /dev/null ]; do :; done; kill -KILL $PPID; sleep 60; echo survived";
    let output = server.run(["lock", "l", "sh", "-c", job]);

    assert!(String::from_utf8_lossy(&output.stderr).contains("its watchdog has ended"), "{output:?}");
    assert!(output.stdout.is_empty() && !output.status.success());
}

#[cfg(target_os = "linux")]
#[test]
fn m_12_a_daemon_ends_with_the_watchdog_but_an_unrelated_child_does_not() {
    use rustix::process::{Pid, kill_process};

    let server = Server::start();
    let wrapper = r#"sleep 60 >/dev/null 2>&1 & echo $!; exec "$@""#;
    let job = "until [ /proc/$PPID/fd/1 -ef /dev/null ]; do :; done; echo $PPID
        (setsid sh -c 'echo $$; exec sleep 60' &); sleep 60";
    let mut command = Command::new("sh");
    command.args(["-c", wrapper, "sh", env!("CARGO_BIN_EXE_folkmoot"), "--endpoints", server.endpoint()]);
    let mut holder = crate::support::spawn(command.args(["lock", "l", "sh", "-c", job]));
    let mut lines = holder.lines();
    let [sidecar, watchdog, daemon] = [lines.next(), lines.next(), lines.next()];
    let kill = |id: &str| kill_process(Pid::from_raw(id.parse().unwrap()).unwrap(), Signal::KILL).unwrap();

    kill(&watchdog);
    holder.wait();

    assert!(!is_running(&daemon));
    assert!(is_running(&sidecar));
    kill(&sidecar);
}

#[cfg(target_os = "linux")]
#[test]
fn m_12_a_process_that_cannot_be_ended_keeps_the_lock_or_leadership_until_another_signal() {
    // Another user would need root. Instead, a tracer that never waits hides the end of the command from its parent.
    const TRACER: &str = "
import ctypes, subprocess, sys, tempfile
PTRACE_SEIZE = 0x4206
folkmoot = sys.argv[1:]

def hold(*words):
    command = [*folkmoot, *words, '--kill-after=1ms', '--', 'sh', '-c', 'echo $$; exec sleep 60']
    holder = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)
    assert ctypes.CDLL(None).ptrace(PTRACE_SEIZE, int(holder.stdout.readline()), None, None) == 0
    return holder

locker = hold('lock', 'l')
locker.terminate()
with tempfile.NamedTemporaryFile() as health:
    check = [f'--check-command=test -e {health.name}', '--check-interval=100ms', '--start-timeout=2s']
    leader = hold('elect', 'e', 'a', '--once', *check)

for name, holder in ('l', locker), ('e', leader):
    assert any('to release anyway' in line for line in holder.stderr), name
    assert subprocess.call([*folkmoot, 'lock', '--try', name, 'true']) == 1

    holder.terminate()
    assert holder.wait() == 1
";
    let server = Server::start();
    let mut command = Command::new("python3");
    command.args(["-c", TRACER, env!("CARGO_BIN_EXE_folkmoot"), "--endpoints", server.endpoint()]);

    let mut tracer = crate::support::spawn(&mut command);

    assert!(tracer.wait().success(), "{}", tracer.errors());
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
