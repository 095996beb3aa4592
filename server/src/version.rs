//! Version numbers that the server reports to clients.

/// The etcd version whose API this server implements. Clients adapt to it.
pub const ETCD_VERSION: &str = "3.7.0";

/// The cluster version that members of this release agree on. Clients also see it as the storage version, which is not
/// the version of the files on disk.
pub const CLUSTER_VERSION: &str = "3.7.0";

/// Parses the major and minor numbers of a version such as `3.7.0` or `3.7`.
pub(crate) fn major_minor(version: &str) -> Option<(u64, u64)> {
    let release = version.split(['-', '+']).next()?;
    let numbers: Vec<u64> = release.split('.').map(number).collect::<Option<_>>()?;
    match numbers[..] {
        [major, minor] | [major, minor, _] => Some((major, minor)),
        _ => None,
    }
}

/// Parses digits without a sign.
fn number(text: &str) -> Option<u64> {
    let has_only_digits = text.bytes().all(|byte| byte.is_ascii_digit());
    if has_only_digits { text.parse().ok() } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_may_lack_the_patch() {
        assert_eq!(major_minor("3.5.0"), Some((3, 5)));
        assert_eq!(major_minor("3.5"), Some((3, 5)));
        for text in ["", "3", "3.x", "3.5.", "v3.5.0", "3.5.0.1", "+3.5"] {
            assert_eq!(major_minor(text), None, "{text:?}");
        }
    }
}
