//! Version numbers that the server reports to clients.

/// The etcd version whose API this server implements. Clients adapt to it.
pub const ETCD_VERSION: &str = "3.7.0";

/// The cluster version that members of this release agree on. Clients also see it as the storage version, which is not
/// the version of the files on disk.
pub const CLUSTER_VERSION: &str = "3.7.0";

/// Parses the major and minor numbers of a version such as `3.7.0` or `3.7`.
pub(crate) fn major_minor(version: &str) -> Option<(u64, u64)> {
    let number = |part: &str| part.bytes().all(|b| b.is_ascii_digit()).then(|| part.parse().ok())?;
    let release = version.split(['-', '+']).next()?;
    let parts: Vec<&str> = release.split('.').collect();
    match parts.as_slice() {
        [major, minor] => Some((number(major)?, number(minor)?)),
        [major, minor, patch] => number(patch).and(Some((number(major)?, number(minor)?))),
        _ => None,
    }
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
