//! Finds the members of a new cluster in another store, with etcd's v3 discovery protocol.
//!
//! `/_etcd/registry/<token>/_config/size` is the size of the cluster. Each new member puts its name and peer URLs under
//! `/_etcd/registry/<token>/members/<id>`, and waits until that many members have registered. The first ones to register
//! form the cluster.

use std::fmt::Display;

use folkmoot_client::{Client, Get, Result};

const REGISTRY: &str = "/_etcd/registry";

/// The registration of a new member in the discovery store.
#[derive(Debug)]
pub struct Newcomer {
    folder: String,
    key: String,
    entry: String,
}

/// The result of [`Newcomer::step`].
#[derive(Debug)]
pub enum Step {
    /// This step has registered the member.
    Registered,
    /// Other members have yet to register.
    Waiting,
    /// The cluster is complete. Holds the entries of its members, comma-separated.
    Complete(String),
    /// A retry would fail, too. Holds the reason.
    Refused(String),
}

impl Newcomer {
    /// Returns the registration of the member `id`. `entry` is `NAME=URL`, once for each peer URL.
    pub fn new(token: &str, id: impl Display, entry: String) -> Self {
        let folder = format!("{REGISTRY}/{}", token.trim_matches('/'));
        let key = format!("{folder}/members/{id}");
        Self { folder, key, entry }
    }

    /// Returns the key under which the member registers.
    pub fn key(&self) -> &str {
        &self.key
    }

    /// Registers the member unless it is already registered, and checks whether the cluster is complete. Safe to retry.
    pub async fn step(&self, store: &Client) -> Result<Step> {
        let size_key = format!("{}/_config/size", self.folder);
        let refused_size = |problem: &str| {
            Step::Refused(format!(
                "discovery: {problem}: store the number of members of the new cluster there; key={size_key}"
            ))
        };
        let response = store.get(size_key.as_str()).await?;
        let Some(size) = response.first() else {
            return Ok(refused_size("size key not found"));
        };
        let Ok(size @ 1..) = size.value_text().trim().parse::<usize>() else {
            return Ok(refused_size("size key is bad"));
        };

        let registrations = store.get_bounded(Get::prefix(format!("{}/members/", self.folder))).await?;
        // The first `size` registrations of the form `NAME=URL` are the cluster.
        let mut members: Vec<_> =
            registrations.kvs.iter().filter(|member| member.value.contains(&b'=')).collect();
        members.sort_by_key(|member| member.create_revision);
        members.truncate(size);

        let is_registered = members.iter().any(|member| member.key == self.key.as_bytes());
        let is_full = members.len() == size;
        // A member that registers now learns only in its next step whether it was among the first.
        match (is_registered, is_full) {
            (true, true) => {
                let entries: Vec<_> = members.iter().map(|member| member.value_text()).collect();
                Ok(Step::Complete(entries.join(",")))
            }
            (true, false) => Ok(Step::Waiting),
            (false, true) => Ok(Step::Refused(
                "discovery: cluster is full: the discovery token was already used, choose a new one".into(),
            )),
            (false, false) => {
                store.put(&self.key, &self.entry).await?;
                Ok(Step::Registered)
            }
        }
    }
}
