//! Every behaviour that depends on the name under which this binary was invoked.
//!
//! Under the names `etcdctl` and `etcdutl`, a command line has the effect, the standard output and the exit code that it
//! has with the real tool in version 3.7, because scripts depend on them. Under its own name, the binary is stricter.
//! `testing/compat/tools.py` compares it with the real tools, and lists the differences that remain.

use std::ffi::{OsStr, OsString};
use std::path::{Path, PathBuf};
use std::sync::LazyLock;
use std::time::Duration;

use folkmoot_client::Session;

const ETCDCTL_SESSION_TTL: Duration = Duration::from_secs(10);

/// The program that this binary stands in for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Invocation {
    /// Any name that is not one of etcd's.
    Folkmoot,
    Etcd,
    Etcdctl,
    Etcdutl,
}

impl Invocation {
    /// Returns the invocation that the first word of a command line selects. Its directory does not count.
    pub fn of(program: &OsStr) -> Self {
        match Path::new(program).file_name().and_then(OsStr::to_str) {
            Some("etcd") => Self::Etcd,
            Some("etcdctl") => Self::Etcdctl,
            Some("etcdutl") => Self::Etcdutl,
            _ => Self::Folkmoot,
        }
    }
}

/// The behaviour of this process, wherever Folkmoot and etcd's programs differ.
pub struct Conventions {
    // The command line and the environment.
    /// The name of the tool in `version` and in completion scripts. Scripts then also expect a version of etcd.
    pub tool_name: Option<&'static str>,
    /// A command line is rewritten into the one that means the same to Folkmoot's commands.
    pub rewrites_command_line: bool,
    /// The beginning of a command's name selects it, as in `user del`.
    pub accepts_abbreviations: bool,
    /// Synonyms, plurals and units are accepted, as in `rm`, `members` and `--ttl 1m`.
    pub accepts_guesses: bool,
    /// An empty argument, which is often an unset variable, neither selects all keys for a change nor becomes a password.
    pub refuses_empty_arguments: bool,
    /// The name of the command that deletes keys.
    pub delete_command: &'static str,
    /// The flags after the name of a child process are its own, also without `--`.
    pub child_takes_later_flags: bool,
    /// The commands are those of etcdutl, which works on files.
    pub has_only_offline_commands: bool,
    /// Environment variables stand in for the flags of client commands.
    pub reads_variables: bool,
    /// The saved contexts apply, as those of `folkmoot login`.
    pub has_named_contexts: bool,
    /// Commands work in the selected environment. Otherwise they see the keys of the whole store as plain keys.
    pub has_environments: bool,
    /// An invalid variable counts as zero or false, instead of as wrong usage.
    pub ignores_invalid_variables: bool,

    // The connection.
    /// `--insecure-skip-tls-verify` enables encryption by itself.
    pub skip_verify_enables_tls: bool,
    /// The TLS options are ignored if all endpoints have `http://`. The client library refuses that combination.
    pub http_overrides_tls: bool,
    /// A `--dial-timeout` below the default does not end a connection attempt earlier.
    pub ignores_short_dial_timeout: bool,
    /// A command fails at once if no endpoint accepts connections. Scripts rely on etcdctl waiting instead, right after
    /// they start a member.
    pub fails_fast_if_unreachable: bool,
    /// A command that waits or follows repeats its requests during an outage, and `lock` joins its queue again.
    /// A failed release keeps the exit code of a child process.
    pub outlasts_outages: bool,
    /// An empty name or password, or a password without a user, means no login.
    pub ignores_partial_credentials: bool,
    /// The password of `--user` is read from standard input even if that is not a terminal.
    pub reads_password_from_pipe: bool,

    // Output and failures.
    /// Prompts go to standard output instead of standard error.
    pub prompts_on_stdout: bool,
    /// An offline command prints its confirmation to standard error, and leaves standard output empty.
    pub confirms_on_stderr: bool,
    /// The lists of etcdctl are lines without a header, and with `-w table` they have its columns and its frame.
    pub has_etcd_lists: bool,
    /// A format that the command lacks is wrong usage, instead of selecting text.
    pub refuses_missing_format: bool,
    /// Failures have the exit codes of etcd's tools, also those in the command line.
    pub has_etcd_exit_codes: bool,
    /// Errors of the client library are worded as in etcdctl.
    pub has_etcd_error_texts: bool,
    /// A long-running command writes the warnings of the client library to standard error.
    pub logs_warnings: bool,
    /// The exit status of a failed child process is printed.
    pub reports_child_status: bool,

    // Single commands.
    /// `get --keys-only` prints an empty line in place of each value, and accepts `--print-value-only`.
    pub keys_only_has_empty_values: bool,
    /// `watch --interactive` fails at the end of its input.
    pub watch_fails_at_end_of_input: bool,
    /// The smallest number that `lease grant` accepts. The store raises a small TTL to its minimum.
    pub least_lease_ttl: i64,
    /// `lease keep-alive` succeeds when the lease ends, unless it has `--once`.
    pub keep_alive_ends_with_lease: bool,
    /// The default of `--ttl` in `lock` and `elect`.
    pub session_ttl: Duration,
    /// `lock` stores no owner, and prints the empty value after the key.
    pub lock_has_empty_value: bool,
    /// `elect` campaigns with `Candidate::like_etcdctl`.
    pub campaigns_like_etcdctl: bool,
    /// `member add` rejects a name that is in use. A script that repeats `etcdctl member add` expects the store's error
    /// about the peer URLs instead.
    pub rejects_used_member_name: bool,
    /// `member add` prints the command that starts the new member.
    pub prints_start_command: bool,
    /// `endpoint status` and `hashkv` print a line for each failed endpoint, and `null` in JSON if all have failed.
    pub reports_each_failed_endpoint: bool,
    /// `endpoint status` shows Folkmoot's version instead of the version of etcd that a member reports.
    pub shows_real_version: bool,
    /// A command that takes access away lists what stays, on standard error.
    pub lists_remaining_access: bool,
    /// `alarm disarm` prints the header of the last response.
    pub disarm_has_header: bool,
    /// `snapshot save` writes etcd's format by default.
    pub saves_etcd_format: bool,
    /// `snapshot status` prints columns instead of sentences.
    pub snapshot_status_has_columns: bool,
    /// A restore keeps the revision by default, and a bump requires `--mark-compacted`.
    pub restore_keeps_revision: bool,
    /// A new data directory is `<name>.etcd` by default.
    pub has_etcd_data_dir: bool,

    // The server.
    /// The command that runs a member, for the help.
    pub serve_command: &'static str,
    /// The client that the greeting suggests; `None` for this binary.
    pub suggested_client: Option<&'static str>,
    /// A member has etcd's defaults: it never discards history on its own, and bootstraps with a majority.
    pub has_etcd_server_defaults: bool,
}

/// Returns the command line as it was at the first call. In `std::env::args_os`, passwords are masked after that.
pub fn original_arguments() -> &'static [OsString] {
    static ORIGINAL: LazyLock<Vec<OsString>> = LazyLock::new(|| std::env::args_os().collect());
    &ORIGINAL
}

/// Returns the command line of this process, starting with the program that it stands in for.
///
/// The image's entry point is `folkmoot`, so a container's command `etcd --name a` arrives as `folkmoot etcd --name a`.
pub fn arguments() -> Vec<OsString> {
    let mut words = original_arguments().to_vec();
    if let [program, first, ..] = words.as_slice() {
        // A flag can end like a program's path, as `--data-dir=/var/lib/etcd` does.
        let is_flag = first.as_encoded_bytes().starts_with(b"-");
        let is_program = Invocation::of(first) != Invocation::Folkmoot || first == "folkmoot";
        if Invocation::of(program) == Invocation::Folkmoot && is_program && !is_flag {
            words.remove(0);
        }
    }
    words
}

/// Returns the conventions of this process.
pub fn conventions() -> &'static Conventions {
    static CONVENTIONS: LazyLock<Conventions> = LazyLock::new(|| {
        let program = arguments().into_iter().next().unwrap_or_default();
        Conventions::of(Invocation::of(&program))
    });
    &CONVENTIONS
}

impl Conventions {
    fn of(invocation: Invocation) -> Self {
        let tool_name = match invocation {
            Invocation::Etcdctl => Some("etcdctl"),
            Invocation::Etcdutl => Some("etcdutl"),
            Invocation::Folkmoot | Invocation::Etcd => None,
        };
        let is_tool = tool_name.is_some();
        let is_etcdutl = invocation == Invocation::Etcdutl;
        let is_etcd = invocation == Invocation::Etcd;

        Self {
            tool_name,
            rewrites_command_line: is_tool,
            accepts_abbreviations: is_tool,
            accepts_guesses: !is_tool,
            refuses_empty_arguments: !is_tool,
            delete_command: if is_tool { "del" } else { "delete" },
            child_takes_later_flags: !is_tool,
            has_only_offline_commands: is_etcdutl,
            reads_variables: !is_etcdutl,
            has_named_contexts: !is_tool,
            has_environments: !is_tool,
            ignores_invalid_variables: is_tool,

            skip_verify_enables_tls: is_tool,
            http_overrides_tls: is_tool,
            ignores_short_dial_timeout: is_tool,
            fails_fast_if_unreachable: !is_tool,
            outlasts_outages: !is_tool,
            ignores_partial_credentials: is_tool,
            reads_password_from_pipe: is_tool,

            prompts_on_stdout: is_tool,
            confirms_on_stderr: is_tool,
            has_etcd_lists: is_tool,
            refuses_missing_format: !is_tool,
            has_etcd_exit_codes: is_tool,
            has_etcd_error_texts: is_tool,
            logs_warnings: !is_tool,
            reports_child_status: is_tool,

            keys_only_has_empty_values: is_tool,
            watch_fails_at_end_of_input: is_tool,
            least_lease_ttl: if is_tool { i64::MIN } else { 1 },
            keep_alive_ends_with_lease: is_tool,
            session_ttl: if is_tool { ETCDCTL_SESSION_TTL } else { Session::DEFAULT_TTL },
            lock_has_empty_value: is_tool,
            campaigns_like_etcdctl: is_tool,
            rejects_used_member_name: !is_tool,
            prints_start_command: !is_tool,
            reports_each_failed_endpoint: is_tool,
            shows_real_version: !is_tool,
            lists_remaining_access: !is_tool,
            disarm_has_header: !is_tool,
            saves_etcd_format: is_tool,
            snapshot_status_has_columns: is_tool,
            restore_keeps_revision: is_tool,
            has_etcd_data_dir: is_tool,

            serve_command: if is_etcd { "etcd" } else { "folkmoot serve" },
            suggested_client: is_etcd.then_some("etcdctl"),
            has_etcd_server_defaults: is_etcd,
        }
    }

    /// Returns `<name>.folkmoot`, or etcd's default `<name>.etcd` if only that exists. If etcd's data is there, the
    /// member then refuses to start, instead of serving an empty store next to it.
    pub fn default_data_dir(&self, name: &str) -> PathBuf {
        let folkmoot_dir = PathBuf::from(format!("{name}.folkmoot"));
        let etcd = PathBuf::from(format!("{name}.etcd"));
        let prefers_etcd = etcd.is_dir() || self.has_etcd_data_dir;
        if prefers_etcd && !folkmoot_dir.exists() { etcd } else { folkmoot_dir }
    }
}
