//! The facts about one member.

use folkmoot_proto::etcdserverpb::{Diagnostics, HashKvResponse, Member, StatusResponse};

/// Begins each error of a status that names a setting with which the member could not start again.
pub const UNUSABLE_SETTING: &str = "next start would fail: ";
/// The member id of the alarm that fences a store for a move.
pub const FENCE: u64 = 0xfe4ce;

type Finding<T> = Result<T, String>;

/// A member and its responses.
#[derive(Debug)]
pub struct MemberReport {
    /// Its entry in the member list.
    pub member: Member,
    /// Its status, or the reason why there is none.
    pub status: Finding<StatusResponse>,
    /// The endpoint at which it has responded to a client.
    pub reached_at: Option<String>,
    /// Number of keys at the revision at which all members are compared.
    pub keys: Finding<i64>,
    /// Hash of the history up to that revision. `None` if it was not requested.
    pub hash: Option<Finding<HashKvResponse>>,
    /// Whether a request through it has passed the quorum. `None` if none was sent.
    pub probe: Option<Finding<()>>,
    /// Whether it could not be queried from here, and so must not count as failed.
    pub is_unknown: bool,
    /// Whether it was far behind, and has applied more of the log since.
    pub is_advancing: bool,
    /// Whether its process is waiting to start, and has sent the reason instead of a status.
    pub is_waiting: bool,
}

impl MemberReport {
    /// Returns the report of a member that was asked only for its status.
    pub fn new(member: Member, status: Finding<StatusResponse>) -> Self {
        Self {
            member,
            status,
            reached_at: None,
            keys: Err("not requested".into()),
            hash: None,
            probe: None,
            is_unknown: false,
            is_advancing: false,
            is_waiting: false,
        }
    }

    /// Returns the status of the member, or the reason why it does not respond.
    pub fn status(&self) -> Result<&StatusResponse, &str> {
        self.status.as_ref().map_err(String::as_str)
    }

    /// Returns the facts that only Folkmoot reports.
    pub fn diagnostics(&self) -> Option<&Diagnostics> {
        self.status().ok()?.diagnostics.as_ref()
    }

    /// Returns whether the member serves no clients because of damage. Its revision and its indexes then mean nothing.
    pub fn is_quarantined(&self) -> bool {
        self.diagnostics().is_some_and(|diagnostics| diagnostics.corrupt)
    }

    /// Returns whether the member counts for the quorum.
    pub fn is_voter(&self) -> bool {
        !self.member.is_learner && !self.member.is_observer
    }

    /// Returns whether a request through this member has just passed the quorum.
    pub fn commits(&self) -> bool {
        matches!(self.probe, Some(Ok(())))
    }

    /// Returns the endpoint at which the member responded, or else the URLs that it advertises.
    pub fn endpoint(&self) -> String {
        self.reached_at.clone().unwrap_or_else(|| self.member.client_urls.join(","))
    }

    /// Returns the name, or the id of a member that has not published a name yet.
    pub fn label(&self) -> String {
        match self.member.name.as_str() {
            "" => format!("{:x}", self.member.id),
            name => name.to_owned(),
        }
    }
}

/// An endpoint of the command line at which no member of the cluster responds.
#[derive(Debug)]
#[allow(missing_docs, reason = "the fields of the variants")]
pub enum Stray {
    /// It does not respond.
    Silent { endpoint: String, reason: String },
    /// It belongs to another cluster, or to a member that is not in the list.
    Foreign { endpoint: String },
}
