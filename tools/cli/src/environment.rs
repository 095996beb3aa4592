//! The environment that this process works in.
//!
//! It's entered once, before a command runs. From then on it applies to every client that `ConnectOptions` opens, and to
//! every child process, so no command has to pass it along.

use std::env;
use std::sync::OnceLock;

use folkmoot_client::unstable::environments;

/// Selects an environment. Unlike the other variables, it counts when it's empty, and has no form for etcdctl.
pub const VARIABLE: &str = "FOLKMOOT_ENVIRONMENT";

static ENTERED: OnceLock<String> = OnceLock::new();

/// Parses the value of a flag. The empty name selects no environment.
pub fn parse(text: &str) -> Result<String, String> {
    environments::prefix_of(text).map(|_| text.to_owned()).map_err(|error| error.message().to_owned())
}

/// Returns the name in the variable, if that is set.
pub fn from_variable() -> Result<Option<String>, String> {
    let name = env::var_os(VARIABLE).map(|text| parse(&text.to_string_lossy())).transpose();
    name.map_err(|reason| format!("{VARIABLE}: {reason}"))
}

/// Makes this process and its children work in an environment. `None` means that nothing has selected one.
///
/// # Safety
/// Changes a variable, so the process must not have started a thread yet.
pub unsafe fn enter(name: Option<String>) {
    let Some(name) = name else { return };
    // SAFETY: the caller has the only thread.
    unsafe { env::set_var(VARIABLE, ENTERED.get_or_init(|| name)) };
}

/// Returns the name of the environment; empty for none.
pub fn name() -> &'static str {
    ENTERED.get().map_or("", String::as_str)
}

/// Returns ` --environment NAME` for a command in advice, or nothing if no environment was selected.
pub fn flag() -> String {
    match ENTERED.get().map(String::as_str) {
        None => String::new(),
        Some("") => " --environment ''".to_owned(),
        Some(name) => format!(" --environment {name}"),
    }
}

/// Adds the environment to a message, because a mistyped name looks like an empty environment.
pub fn named_in(message: &str) -> String {
    let field = format!("environment={:?}", name());
    // A message about the source of a copy names that environment instead.
    if name().is_empty() || message.is_empty() || message.contains("environment=\"") {
        return message.to_owned();
    }
    let separator = if message.contains('=') { " " } else { "; " };
    format!("{message}{separator}{field}")
}
