//! Errors returned to clients. There is one variant for each etcd error that this server can return, plus a few that
//! etcd does not have.
//!
//! Clients recognise an error by its message, so the messages match etcd's byte for byte; the status codes only
//! determine whether a client retries. A failure that is not a response to a client (a failed disk, a broken invariant)
//! is a [`Fatal`] and stops the member.

use crate::env::EngineError;

/// gRPC status codes of the errors in this crate.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Code {
    /// gRPC status 1.
    Canceled,
    /// gRPC status 2.
    Unknown,
    /// gRPC status 3.
    InvalidArgument,
    /// gRPC status 4.
    DeadlineExceeded,
    /// gRPC status 5.
    NotFound,
    /// gRPC status 7.
    PermissionDenied,
    /// gRPC status 8.
    ResourceExhausted,
    /// gRPC status 9.
    FailedPrecondition,
    /// gRPC status 11.
    OutOfRange,
    /// gRPC status 12.
    Unimplemented,
    /// gRPC status 14.
    Unavailable,
    /// gRPC status 15.
    DataLoss,
    /// gRPC status 16.
    Unauthenticated,
}

macro_rules! errors {
    ($($(#[$doc:meta])* $name:ident = $code:ident, $text:literal;)*) => {
        /// An error response to a client. Errors of the apply path are deterministic: the same log entry and state
        /// give the same error on every member.
        #[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
        pub enum Error {
            $($(#[$doc])* #[error($text)] $name,)*
        }

        impl Error {
            /// Returns the gRPC status code sent with the error message.
            pub fn code(self) -> Code {
                match self {
                    $(Self::$name => Code::$code,)*
                }
            }

            /// All errors, for tables and tests.
            pub const ALL: &'static [Self] = &[$(Self::$name,)*];
        }
    };
}

errors! {
    /// A required key is empty.
    EmptyKey = InvalidArgument, "etcdserver: key is not provided";
    /// `ignore_value` or `ignore_lease` on a missing key, or a transaction operation without a request.
    KeyNotFound = InvalidArgument, "etcdserver: key not found";
    /// Both `ignore_value` and a value are set.
    ValueProvided = InvalidArgument, "etcdserver: value is provided";
    /// Both `ignore_lease` and a lease are set.
    LeaseProvided = InvalidArgument, "etcdserver: lease is provided";
    /// The transaction has more compares or operations than allowed, or nests too deep.
    TooManyOps = InvalidArgument, "etcdserver: too many operations in txn request";
    /// The transaction puts a key twice, or puts and deletes it.
    DuplicateKey = InvalidArgument, "etcdserver: duplicate key given in txn request";
    /// The `client-api-version` metadata is not UTF-8.
    InvalidClientApiVersion = InvalidArgument, "etcdserver: invalid client api version";
    /// The sort order or sort target is not a known enum value.
    InvalidSortOption = InvalidArgument, "etcdserver: invalid sort option";
    /// The requested revision is older than the compacted one.
    Compacted = OutOfRange, "etcdserver: mvcc: required revision has been compacted";
    /// The requested revision is newer than the current one.
    FutureRev = OutOfRange, "etcdserver: mvcc: required revision is a future revision";
    /// The space quota is exceeded, or its alarm is active.
    NoSpace = ResourceExhausted, "etcdserver: mvcc: database space exceeded";
    /// The engine cannot write because the disk is full. Not in etcd.
    DiskFull = ResourceExhausted, "etcdserver: disk of this member is full, free some space first";
    /// This member has not started the request, and another one should get it. Not in etcd.
    OutOfService = Unavailable, "folkmoot: member is out of service";
    /// No lease has this id.
    LeaseNotFound = NotFound, "etcdserver: requested lease not found";
    /// A lease with this id already exists.
    LeaseExist = FailedPrecondition, "etcdserver: lease already exists";
    /// The requested time to live exceeds the maximum.
    LeaseTtlTooLarge = OutOfRange, "etcdserver: too large lease TTL";
    /// The client cancelled the watch.
    WatchCanceled = Canceled, "etcdserver: watch canceled";
    /// A member with this id already exists.
    MemberExist = FailedPrecondition, "etcdserver: member ID already exist";
    /// Another member already uses this peer URL.
    PeerUrlExist = FailedPrecondition, "etcdserver: Peer URLs already exists";
    /// The membership change would leave too few started members. Sent as `Unknown`, as in etcd.
    MemberNotEnoughStarted = Unknown, "etcdserver: re-configuration failed due to not enough started members";
    /// A peer URL is invalid.
    MemberBadUrls = InvalidArgument, "etcdserver: given member URLs are invalid";
    /// No member has this id.
    MemberNotFound = NotFound, "etcdserver: member not found";
    /// The member to promote is already a voter.
    MemberNotLearner = FailedPrecondition, "etcdserver: can only promote a learner member";
    /// The member to promote is an observer.
    ObserverCannotVote = FailedPrecondition, "folkmoot: an observer cannot vote: remove it, then add it as a learner and promote that";
    /// The learner to promote has not caught up with the leader.
    LearnerNotReady = FailedPrecondition, "etcdserver: can only promote a learner member which is in sync with leader";
    /// The cluster already has the maximum number of learners.
    TooManyLearners = FailedPrecondition, "etcdserver: too many learner members in cluster";
    /// The peer belongs to another cluster.
    ClusterIdMismatch = FailedPrecondition, "etcdserver: cluster ID mismatch";
    /// The request is larger than `--max-request-bytes`.
    RequestTooLarge = InvalidArgument, "etcdserver: request is too large";
    /// A transaction or deletion would read more than `RESPONSE_BYTES_MAX` and was not executed. Not in etcd.
    ResponseTooLarge = InvalidArgument, "etcdserver: request would read more than 64 MiB, nothing was done; use single ranges, or a deletion without prev_kv";
    /// A write was applied, but its response exceeds `RESPONSE_BYTES_MAX`, or the values that the response needs were
    /// compacted in the meantime. The status code is one that clients do not retry. Not in etcd.
    AppliedWithoutResponse = OutOfRange, "etcdserver: request applied, but its answer is too large (64 MiB, or 16 KiB for a retry) or no longer available; a transaction may have taken either branch; do not repeat it, read the keys";
    /// Too many accepted requests are pending. Sent as `Unknown`, as in etcd.
    TooManyRequests = Unknown, "etcdserver: too many requests";
    /// Authentication cannot be enabled without the user `root`.
    RootUserNotExist = FailedPrecondition, "etcdserver: root user does not exist";
    /// Authentication cannot be enabled while the user `root` lacks the role `root`.
    RootRoleNotExist = FailedPrecondition, "etcdserver: root user does not have root role";
    /// A user with this name already exists.
    UserAlreadyExist = FailedPrecondition, "etcdserver: user name already exists";
    /// The request has no credentials, or the name of a new user is empty.
    UserEmpty = InvalidArgument, "etcdserver: user name is empty";
    /// No user has this name.
    UserNotFound = FailedPrecondition, "etcdserver: user name not found";
    /// A role with this name already exists.
    RoleAlreadyExist = FailedPrecondition, "etcdserver: role name already exists";
    /// No role has this name.
    RoleNotFound = FailedPrecondition, "etcdserver: role name not found";
    /// The name of a new role is empty.
    RoleEmpty = InvalidArgument, "etcdserver: role name is empty";
    /// The user is unknown, or the password is wrong.
    AuthFailed = InvalidArgument, "etcdserver: authentication failed, invalid user ID or password";
    /// A `RoleGrantPermission` request does not specify a permission.
    PermissionNotGiven = InvalidArgument, "etcdserver: permission not given";
    /// The user lacks a permission that the request needs.
    PermissionDenied = PermissionDenied, "etcdserver: permission denied";
    /// The request attaches a key to, or revokes, a lease with another owner. Not in etcd.
    LeaseNotOwned = PermissionDenied, "etcdserver: permission denied, the lease belongs to another user's client; use a lease of your own";
    /// The role to revoke was not granted to the user.
    RoleNotGranted = FailedPrecondition, "etcdserver: role is not granted to the user";
    /// The role has no permission with exactly the range being revoked.
    PermissionNotGranted = FailedPrecondition, "etcdserver: permission is not granted to the role";
    /// `Authenticate` was called while authentication is disabled.
    AuthNotEnabled = FailedPrecondition, "etcdserver: authentication is not enabled";
    /// The token is unknown or has expired.
    InvalidAuthToken = Unauthenticated, "etcdserver: invalid auth token";
    /// The change would lock out `root`, or the range of a permission is invalid.
    InvalidAuthMgmt = InvalidArgument, "etcdserver: invalid auth management";
    /// The user was deleted, or the password changed, after this login. Clients respond by logging in again.
    AuthOldRevision = InvalidArgument, "etcdserver: revision of auth store is old";
    /// The user has no password, or the given hash of a password is not base64.
    NoPasswordUser = Unknown, "auth: authentication failed, password was given for no password user";
    /// The new password is longer than the 72 bytes that bcrypt can hash.
    PasswordTooLong = Unknown, "bcrypt: password length exceeds 72 bytes";
    /// The member can verify tokens, but not sign them.
    SigningKeyMissing = Unknown, "auth: token signing attempted with verify-only key";
    /// The member currently has no leader.
    NoLeader = Unavailable, "etcdserver: no leader";
    /// The request can be served by the leader only.
    NotLeader = FailedPrecondition, "etcdserver: not leader";
    /// The leader changed while the request was pending.
    LeaderChanged = Unavailable, "etcdserver: leader changed";
    /// The cluster version does not support the request yet.
    NotCapable = FailedPrecondition, "etcdserver: not capable";
    /// The server is shutting down.
    Stopped = Unavailable, "etcdserver: server stopped";
    /// The request timed out.
    Timeout = Unavailable, "etcdserver: request timed out";
    /// The request timed out, possibly because the previous leader failed.
    TimeoutDueToLeaderFail = Unavailable, "etcdserver: request timed out, possibly due to previous leader failure";
    /// The request timed out, possibly because a connection between members was lost.
    TimeoutDueToConnectionLost = Unavailable, "etcdserver: request timed out, possibly due to connection lost";
    /// The request timed out waiting for the applied index.
    TimeoutWaitAppliedIndex = Unavailable, "etcdserver: request timed out, waiting for the applied index took too long";
    /// Too few members are connected for a safe membership change.
    Unhealthy = Unavailable, "etcdserver: unhealthy cluster";
    /// The corrupt alarm is active.
    Corrupt = DataLoss, "etcdserver: corrupt cluster";
    /// Learners do not serve this request.
    NotSupportedForLearner = FailedPrecondition, "etcdserver: rpc not supported for learner";
    /// The target of the leadership transfer cannot lead.
    BadLeaderTransferee = FailedPrecondition, "etcdserver: bad leader transferee";
    /// The leadership transfer timed out.
    LeaderTransferTimeout = Unknown, "etcdserver: request timed out, leader transfer took too long";
    /// The target version of a downgrade cannot be parsed.
    WrongDowngradeVersionFormat = InvalidArgument, "etcdserver: wrong downgrade target version format";
    /// The target version of a downgrade is not exactly one minor version lower.
    InvalidDowngradeTargetVersion = InvalidArgument, "etcdserver: invalid downgrade target version";
    /// Unknown downgrade action.
    UnknownMethod = Unknown, "etcdserver: unknown method";
    /// A leader that has not confirmed its leadership received a keepalive.
    NotPrimaryLessor = Unknown, "not a primary lessor";
    /// The request was cancelled inside the server.
    Canceled = Canceled, "etcdserver: request canceled";
    /// The request needs a format that the previous release cannot read. Not in etcd.
    NotFinalized = FailedPrecondition, "etcdserver: request needs the format of this release, upgrade all members and run 'folkmoot upgrade finalize'";
    /// This attempt of a write with an id had no effect, and the member can't tell whether another had. Not in etcd.
    WriteUnknown = FailedPrecondition, "folkmoot: cannot tell whether an earlier attempt of this write was applied, as after a restart";
}

/// A failure that is local to this member and not caused by a client. The member must stop, because its state could
/// otherwise diverge from that of the unaffected members.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Fatal {
    /// The storage engine failed.
    #[error(transparent)]
    Engine(#[from] EngineError),
    /// Bytes on disk are not in the format that this version writes.
    #[error("stored data is damaged: {0}")]
    Damaged(String),
    /// The log lacks entries that this member has acknowledged, and may also lack a vote.
    #[error("stored data is damaged: {0}")]
    LogLost(String),
    /// A log entry cannot be decoded: a newer version wrote it, or it is damaged.
    #[error("log entry cannot be read: {0}")]
    Entry(String),
    /// The cluster has not agreed on an entry format that this version reads.
    #[error(
        "data has an entry format that this version no longer reads; save a backup with the version that wrote it \
         ('folkmoot snapshot save'), and restore that with this one: format={format} oldest_readable={oldest}",
        oldest = crate::format::ENTRY_FORMAT_MIN
    )]
    OlderFormat {
        /// The format found.
        format: u64,
    },
    /// The cluster has agreed on an entry format of a later version.
    #[error(
        "data has the entry format of a newer version; start that version, or restore a backup from before the \
         upgrade: format={format} newest_readable={newest}",
        newest = crate::format::newest_entry_format()
    )]
    NewerFormat {
        /// The format found.
        format: u64,
    },
    /// The rows have the layout of another version.
    #[error(
        "unknown schema version, start the version that wrote this data or a newer one; schema={schema} \
         newest_known={newest}"
    )]
    UnknownSchema {
        /// The schema found.
        schema: u8,
        /// The newest one that this version reads.
        newest: u8,
    },
    /// The `raft` crate rejected a call that must not fail.
    #[error("consensus failed: {0}")]
    Raft(String),
}

/// Either an [`Error`] response to a client or a [`Fatal`] failure of the member.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Failure {
    /// The client receives this error.
    #[error(transparent)]
    Request(#[from] Error),
    /// The member stops.
    #[error(transparent)]
    Fatal(#[from] Fatal),
}

impl From<EngineError> for Failure {
    fn from(error: EngineError) -> Self {
        Self::Fatal(Fatal::Engine(error))
    }
}
