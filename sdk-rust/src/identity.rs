//! The instance id, which names an application in all recipes (C-20).
//!
//! The workers of a server share it, so it never proves ownership. Leases and fencing tokens do that.

use std::fmt;

use crate::error::{Error, Result};

/// Leaves room for a suffix in the id of a registration.
const ID_BYTES_MAX: usize = 200;
/// Leaves room for the hash in a generated id.
const HOST_BYTES_MAX: usize = 190;

const FNV_OFFSET: u32 = 0x811c_9dc5;
const FNV_PRIME: u32 = 0x0100_0193;
/// Six hexadecimal digits.
const HASH_MASK: u32 = 0x00ff_ffff;

/// A client's instance id.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct InstanceId {
    pub text: String,
    /// Whether it comes from the option or the variable, rather than being generated.
    pub is_chosen: bool,
}

impl InstanceId {
    /// Returns `option`, or else `FOLKMOOT_INSTANCE_ID`, or else a generated id. `variable` reads the environment.
    pub fn resolve(
        option: Option<String>,
        host: &str,
        arguments: &[String],
        variable: impl Fn(&str) -> Option<String>,
    ) -> Result<Self> {
        let variable = |name: &str| variable(name).filter(|text| !text.is_empty());

        let chosen = option.or_else(|| variable("FOLKMOOT_INSTANCE_ID"));
        let is_chosen = chosen.is_some();
        let of_wrapper = variable("FOLKMOOT_DEFAULT_INSTANCE_ID");

        let text = if let Some(text) = chosen.or(of_wrapper) {
            text
        } else if variable("KUBERNETES_SERVICE_HOST").is_some() {
            // A pod's host name is its own name, unless it uses the node's network.
            sanitize(variable("POD_NAME").as_deref().unwrap_or(host))
        } else {
            let port = variable("PORT").unwrap_or_default();
            format!("{}-{:06x}", sanitize(host), server_hash(&port, arguments))
        };

        if !is_valid(&text) {
            return Err(Error::invalid(format!(
                "invalid instance id, set the option or FOLKMOOT_INSTANCE_ID to between 1 and {ID_BYTES_MAX} bytes \
                 without slashes, spaces or control characters id={text:?}"
            )));
        }
        Ok(Self { text, is_chosen })
    }
}

fn is_allowed(character: char) -> bool {
    character != '/' && !character.is_whitespace() && !character.is_control()
}

fn is_valid(id: &str) -> bool {
    (1..=ID_BYTES_MAX).contains(&id.len()) && id.chars().all(is_allowed)
}

fn sanitize(host: &str) -> String {
    let replace =
        |character: char| if character.is_ascii() && is_allowed(character) { character } else { '-' };
    host.chars().map(replace).take(HOST_BYTES_MAX).collect()
}

/// Hashes what tells the servers on a host apart. Rollouts select by id, so the result must never change.
fn server_hash(port: &str, arguments: &[String]) -> u32 {
    let parts = std::iter::once(port).chain(arguments.iter().map(String::as_str));
    let bytes = parts.flat_map(|part| part.bytes().chain([0]));
    bytes.fold(FNV_OFFSET, |hash, byte| (hash ^ u32::from(byte)).wrapping_mul(FNV_PRIME)) & HASH_MASK
}

/// One process of an instance. Recipes store it as `<instance>:<pid>`, which other etcd clients can show as it is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Process {
    /// See [`Client::instance_id`](crate::Client::instance_id).
    pub instance: String,
    /// Its process id, which tells the workers of an instance apart.
    pub pid: u32,
}

impl Process {
    /// Decodes a stored value; `None` if it has another form. A custom owner such as `host:port` has this form too.
    pub fn parse(value: &[u8]) -> Option<Self> {
        let (instance, pid) = std::str::from_utf8(value).ok()?.rsplit_once(':')?;
        let pid = pid.parse().ok()?;
        is_valid(instance).then(|| Self { instance: instance.to_owned(), pid })
    }
}

impl fmt::Display for Process {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.instance, self.pid)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn resolve(option: Option<&str>, host: &str, command: &str, variables: &str) -> Result<InstanceId> {
        let arguments: Vec<_> = command.split(' ').map(str::to_owned).collect();
        let variable = |name: &str| {
            variables
                .split(' ')
                .find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))
                .map(str::to_owned)
        };
        InstanceId::resolve(option.map(str::to_owned), host, &arguments, variable)
    }

    #[test]
    fn c_20_the_id_comes_from_the_option_the_variable_the_pod_or_the_host() {
        for (option, command, variables, text, is_chosen) in [
            (Some("a"), "app", "FOLKMOOT_INSTANCE_ID=b", "a", true),
            (None, "app", "FOLKMOOT_INSTANCE_ID=b KUBERNETES_SERVICE_HOST=k POD_NAME=c", "b", true),
            (None, "app", "KUBERNETES_SERVICE_HOST=k POD_NAME=c", "c", false),
            (None, "app", "FOLKMOOT_INSTANCE_ID=b FOLKMOOT_DEFAULT_INSTANCE_ID=w", "b", true),
            (None, "app", "FOLKMOOT_DEFAULT_INSTANCE_ID=w", "w", false),
            (None, "app", "KUBERNETES_SERVICE_HOST=k", "vm", false),
            (None, "app", "FOLKMOOT_INSTANCE_ID= POD_NAME=c", "vm-00da1e", false),
            (None, "app", "PORT=80", "vm-62e84e", false),
            (None, "app 80", "", "vm-1421b2", false),
            (None, "app80", "", "vm-0e99d6", false),
        ] {
            let id = resolve(option, "vm", command, variables).unwrap();
            assert_eq!(id, InstanceId { text: text.to_owned(), is_chosen });
        }
    }

    #[test]
    fn c_20_an_invalid_id_is_refused() {
        for id in ["", "a/b", "a b", "a\u{1b}", &"a".repeat(ID_BYTES_MAX + 1)] {
            assert!(resolve(Some(id), "vm", "app", "").is_err(), "{id:?}");
        }
        assert!(resolve(None, "vm", "app", "FOLKMOOT_INSTANCE_ID=a/b").is_err());
    }

    proptest! {
        #[test]
        fn c_20_any_host_gives_an_id_that_can_be_read_back(
            host in "[a1:/ é\n]{1,300}",
            variables in "(KUBERNETES_SERVICE_HOST=k)?",
            pid in any::<u32>(),
        ) {
            let instance = resolve(None, &host, "app", &variables).unwrap().text;
            let process = Process { instance, pid };
            prop_assert_eq!(Process::parse(process.to_string().as_bytes()), Some(process));
        }
    }
}
