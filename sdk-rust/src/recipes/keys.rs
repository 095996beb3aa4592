//! The rules for names, and the keys in the queue of a lock or an election.

use bytes::Bytes;

use crate::error::{Error, Result};
use crate::kv::{Get, Order, SortBy};

const NAME_BYTES_MAX: usize = 1024;

/// Returns the prefix of all keys in the queue.
pub(crate) fn prefix(name: &str) -> String {
    format!("{name}/")
}

/// Returns the queue key of a session.
pub(crate) fn key_of(name: &str, lease: i64) -> Bytes {
    format!("{name}/{lease:x}").into()
}

/// Builds a request that reads the first key in the queue.
pub(crate) fn first(name: &str) -> Get {
    Get::prefix(prefix(name)).sort(SortBy::Create, Order::Ascending).limit(1)
}

/// Checks the name under which a call is about to write.
pub(crate) fn check_name(name: &str) -> Result<()> {
    check_length(name)?;
    check_stored_name(name)
}

fn check_length(name: &str) -> Result<()> {
    if name.len() > NAME_BYTES_MAX {
        let bytes = name.len();
        return Err(Error::invalid(format!(
            "name is too long, shorten or hash it bytes={bytes} limit={NAME_BYTES_MAX}"
        )));
    }
    Ok(())
}

/// Checks a name whose keys may exist, so that they can be read and removed at any length.
pub(crate) fn check_stored_name(name: &str) -> Result<()> {
    if name.is_empty() || name.ends_with('/') {
        return Err(Error::invalid(format!("name must not be empty or end with a slash name={name:?}")));
    }
    Ok(())
}

/// Refuses a name that would look like another one (C-18). Only creation checks this, so that whatever another client
/// has stored can still be read and deleted.
pub(crate) fn check_new_name(what: &str, name: &str) -> Result<()> {
    check_length(name)?;
    let is_padded = name.split('/').any(|segment| segment.trim() != segment);
    if is_padded || name.contains(char::is_control) {
        let rule = "must not begin or end with a space or contain a control character";
        return Err(Error::invalid(format!("{what} name {rule}, remove it {what}={name:?}")));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::ErrorKind;

    #[test]
    fn queue_keys_have_the_same_format_as_in_etcd_clients() {
        assert_eq!(key_of("my/lock", 0x2040_a202_0154_e105), "my/lock/2040a2020154e105");
        assert_eq!(key_of("my/lock", 0xab), "my/lock/ab");
    }

    #[test]
    fn an_empty_name_a_long_one_or_a_trailing_slash_is_rejected() {
        assert!(check_name(&"a".repeat(NAME_BYTES_MAX)).is_ok());
        assert!(check_name(&"a".repeat(NAME_BYTES_MAX + 1)).unwrap_err().message().contains("limit=1024"));
        assert_eq!(check_name("").unwrap_err().kind(), ErrorKind::InvalidArgument);
        assert_eq!(check_name("a/").unwrap_err().kind(), ErrorKind::InvalidArgument);
    }
}
