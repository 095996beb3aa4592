//! Selection of instances by their labels.

use std::collections::BTreeMap;

use super::instance::Instance;

/// Conditions that an instance must all meet. The default accepts every instance.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[cfg_attr(feature = "uniffi", derive(uniffi::Record))]
pub struct Filter {
    /// The exact version.
    pub version: Option<String>,
    /// The exact zone.
    pub zone: Option<String>,
    /// Tags that the instance has, among others.
    pub tags: Vec<String>,
    /// Attributes that the instance has, among others.
    pub attrs: BTreeMap<String, String>,
}

impl Filter {
    pub(super) fn accepts(&self, instance: &Instance) -> bool {
        self.version.as_ref().is_none_or(|version| *version == instance.version)
            && self.zone.as_ref().is_none_or(|zone| *zone == instance.zone)
            && self.tags.iter().all(|tag| instance.tags.contains(tag))
            && self.attrs.iter().all(|(name, value)| instance.attrs.get(name) == Some(value))
    }
}
