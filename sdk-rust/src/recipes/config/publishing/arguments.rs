//! The limits of a publication, and the checks that need no store.

use bytes::Bytes;
use folkmoot_formats::item;
use folkmoot_formats::limits::CHANGE_BYTES_MAX;
use folkmoot_formats::tree::Changes;

use super::publish::{Action, Publish, PublishOptions};
use crate::error::{Error, Result};

/// A store accepts 128 operations by default, and a release needs some for itself.
const ITEMS_MAX: usize = 120;
const MESSAGE_BYTES_MAX: usize = 4096;
pub(super) const KEEP_MIN: i64 = 2;
pub(super) const KEEP_MAX: i64 = 1000;
/// Space of an item in a release, without its path and its value.
const ITEM_OVERHEAD_BYTES: usize = 64;

impl Publish {
    /// Checks the builder's arguments, as far as that is possible without the store.
    pub(super) fn check_arguments(&self) -> Result<()> {
        if let Some(contradiction) = &self.contradiction {
            return Err(Error::invalid(contradiction.clone()));
        }
        if let Some(Err(error)) = &self.recipients {
            return Err(error.clone());
        }

        let PublishOptions { message, replace, percent, keep, .. } = &self.options;
        check_range("percent", *percent, 1, 100)?;
        check_range("keep", *keep, KEEP_MIN, KEEP_MAX)?;
        check_range("message_bytes", Some(message.len() as i64), 0, MESSAGE_BYTES_MAX as i64)?;

        let has_effect = self.schema.is_some()
            || self.recipients.is_some()
            || self.rollout().is_some()
            || !matches!(self.action, Action::Change);
        if self.changes.is_empty() && (*replace || !has_effect) {
            return Err(Error::invalid("publication must have an item count=0"));
        }

        if *replace && self.lookup.is_always_path() {
            return Err(Error::invalid("a replacement takes whole items, omit kind and profile"));
        }

        // A replacement may repeat any number of unchanged items.
        if *replace {
            return Ok(());
        }
        Self::check_size(&self.changes)?;

        // Only the stored items show whether any other name is an item or a path.
        let mut items = self.changes.clone();
        items.retain(|name, _| self.item_names.contains(name) || self.lookup.is_always_item(name));
        self.check_changes(&items)
    }

    /// Checks that the changes fit into one transaction.
    fn check_size(changes: &Changes) -> Result<()> {
        let count = changes.len();
        let bytes = changes.iter().map(|(path, value)| size_bytes(path, value)).sum::<usize>();
        if count > ITEMS_MAX || bytes > CHANGE_BYTES_MAX {
            let largest = changes
                .iter()
                .max_by_key(|(path, value)| size_bytes(path, value))
                .map_or("", |(path, _)| path);
            return Err(Error::invalid(format!(
                "publication exceeds the {ITEMS_MAX} items or {CHANGE_BYTES_MAX} bytes that one transaction holds, \
                 split it count={count} bytes={bytes} largest={largest:?}"
            )));
        }
        Ok(())
    }

    /// Checks that the changes fit into one transaction, and that each new item has a valid path and can be parsed.
    pub(super) fn check_changes(&self, changes: &Changes) -> Result<()> {
        Self::check_size(changes)?;
        for (path, value) in changes {
            if let Some(value) = value {
                self.config.key(path)?;
                item::parse(path, value, item::Reading::Default).map_err(Error::parsing)?;
            }
        }
        Ok(())
    }
}

/// Returns the space that an item takes in a release.
pub(super) fn size_bytes(path: &str, value: &Option<Bytes>) -> usize {
    ITEM_OVERHEAD_BYTES + 2 * path.len() + value.as_ref().map_or(0, Bytes::len)
}

fn check_range(name: &str, value: Option<i64>, min: i64, max: i64) -> Result<()> {
    match value {
        Some(value) if !(min..=max).contains(&value) => {
            Err(Error::invalid(format!("{name} must be from {min} to {max} {name}={value}")))
        }
        _ => Ok(()),
    }
}
