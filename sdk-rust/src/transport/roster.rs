//! Decides which members the client uses. They come from three sources: configured URLs, DNS lookups and the cluster's
//! member list. Performs no I/O.
//!
//! Configured URLs are always used. Once the cluster has reported its member list, that list replaces the DNS results.
//! If all members then fail, the DNS results are used again.

use super::endpoint::{ConfiguredEndpoint, Target};

#[derive(Debug)]
struct Entry {
    is_name: bool,
    /// Whether `targets` holds real members. For a DNS name, this is false before the first successful lookup.
    is_known: bool,
    /// This endpoint's members. For a DNS name, holds a placeholder until the first successful lookup.
    targets: Vec<Target>,
}

/// Members by their source.
#[derive(Debug)]
pub(crate) struct Roster {
    /// One entry per configured endpoint, in order.
    given: Vec<Entry>,
    listed: Vec<Target>,
    /// Whether the cluster's member list replaces the members found by DNS.
    trusts_list: bool,
}

impl Roster {
    pub fn new(endpoints: &[ConfiguredEndpoint]) -> Self {
        let entry = |given: &ConfiguredEndpoint| Entry {
            is_name: given.is_name(),
            is_known: !given.is_name(),
            targets: vec![given.placeholder()],
        };
        Self { given: endpoints.iter().map(entry).collect(), listed: Vec::new(), trusts_list: false }
    }

    /// Sets the members found for the DNS name with this index. An empty list changes nothing.
    pub fn find(&mut self, index: usize, targets: Vec<Target>) {
        if !targets.is_empty() {
            self.given[index].is_known = true;
            self.given[index].targets = targets;
        }
    }

    /// Sets the members listed by the cluster.
    pub fn list(&mut self, targets: Vec<Target>) {
        self.trusts_list = !targets.is_empty();
        self.listed = targets;
    }

    /// Uses the DNS results alongside the cluster's member list, until the cluster reports a new list. Returns false if
    /// the DNS results were already in use.
    pub fn distrust_list(&mut self) -> bool {
        std::mem::take(&mut self.trusts_list)
    }

    /// Returns whether any member is known.
    pub fn has_members(&self) -> bool {
        self.given.iter().any(|entry| entry.is_known)
    }

    /// Returns the members that the configured endpoints resolve to.
    pub fn given(&self) -> impl Iterator<Item = &Target> {
        self.given.iter().flat_map(|entry| &entry.targets)
    }

    /// Returns the members to use. There is always at least one.
    pub fn wanted(&self) -> impl Iterator<Item = &Target> {
        // While the cluster's list is trusted, it replaces the members found by DNS.
        let given = self.given.iter().filter(|entry| !(entry.is_name && self.trusts_list));
        given.flat_map(|entry| &entry.targets).chain(&self.listed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn targets(urls: &[&str]) -> Vec<Target> {
        urls.iter().map(|url| Target::at(url)).collect()
    }

    fn roster(endpoints: &[&str]) -> Roster {
        let given = endpoints.iter().map(|endpoint| ConfiguredEndpoint::parse(endpoint, false).unwrap());
        Roster::new(&given.collect::<Vec<_>>())
    }

    fn wanted(roster: &Roster) -> Vec<&str> {
        roster.wanted().map(|target| &*target.url).collect()
    }

    #[test]
    fn c_1_a_name_resolves_to_its_last_non_empty_lookup() {
        let mut roster = roster(&["dns:///store:1", "n1:1"]);
        assert_eq!(wanted(&roster), ["http://store:1", "http://n1:1"]);
        roster.find(0, targets(&["a", "b"]));
        assert_eq!(wanted(&roster), ["a", "b", "http://n1:1"]);
        roster.find(0, targets(&["b", "c"]));
        roster.find(0, Vec::new());
        assert_eq!(wanted(&roster), ["b", "c", "http://n1:1"]);
    }

    #[test]
    fn c_1_the_roster_has_members_once_any_name_resolves() {
        assert!(roster(&["dns:///store:1", "n1:1"]).has_members());
        let mut roster = roster(&["dns:///store:1", "dns:///other:1"]);
        assert!(!roster.has_members());
        roster.find(1, Vec::new());
        assert!(!roster.has_members());
        roster.find(1, targets(&["a"]));
        assert!(roster.has_members());
    }

    #[test]
    fn c_1_the_member_list_replaces_dns_names_until_all_members_fail() {
        let mut roster = roster(&["dns:///store:1", "n1:1"]);
        roster.find(0, targets(&["a"]));
        roster.list(targets(&["m1", "m2"]));
        assert_eq!(wanted(&roster), ["http://n1:1", "m1", "m2"]);
        roster.find(0, targets(&["b"]));
        assert_eq!(wanted(&roster), ["http://n1:1", "m1", "m2"]);
        assert!(roster.distrust_list());
        assert!(!roster.distrust_list());
        assert_eq!(wanted(&roster), ["b", "http://n1:1", "m1", "m2"]);
        roster.list(targets(&["m3"]));
        assert_eq!(wanted(&roster), ["http://n1:1", "m3"]);
        // A list without a usable URL.
        roster.list(Vec::new());
        assert_eq!(wanted(&roster), ["b", "http://n1:1"]);
    }
}
