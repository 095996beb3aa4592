//! Paths of the gateway, as in etcd.

use std::sync::LazyLock;

use folkmoot_json::Signature;

use crate::wire::Method;

/// Returns the part of a path after `/v3/`, or after its older form `/v3beta/`; `None` for all other paths.
pub fn gateway_path(path: &str) -> Option<&str> {
    path.strip_prefix("/v3/").or_else(|| path.strip_prefix("/v3beta/"))
}

/// Returns the message types of a method.
pub fn signature(method: Method) -> Signature {
    static ALL: LazyLock<Vec<Signature>> = LazyLock::new(|| {
        Method::ALL.iter().map(|method| Signature::of(method.path()).expect("a generated method")).collect()
    });
    ALL[method as usize]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_older_prefix_leads_to_the_same_methods() {
        assert_eq!(gateway_path("/v3beta/kv/put"), Some("kv/put"));
        assert_eq!(gateway_path("/v3/kv/put"), Some("kv/put"));
        for other in ["/v3", "/v3alpha/kv/put", "/version", "/"] {
            assert_eq!(gateway_path(other), None);
        }
    }
}
