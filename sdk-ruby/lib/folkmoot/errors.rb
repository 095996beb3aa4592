# frozen_string_literal: true

module Folkmoot
  # Base class of all errors of the client. Invalid arguments raise +TypeError+ or +ArgumentError+ instead.
  class Error < StandardError
    # The endpoint at which the call failed, or nil.
    attr_reader :endpoint

    def initialize(message = nil, retryable: false, maybe_applied: false, endpoint: nil, revision: 0)
      super(message)
      @retryable = retryable
      @maybe_applied = maybe_applied
      @endpoint = endpoint
      @revision = revision
    end

    # The name of the error, such as "UNAVAILABLE". It is the same in all SDKs.
    def code = self.class.name.split("::").last.gsub(/\B([A-Z])/, '_\1').upcase

    # Whether the same call may succeed later.
    def retryable? = @retryable

    # Whether a write may have been applied in spite of the error.
    def maybe_applied? = @maybe_applied
  end

  class AuthError < Error; end
  class SessionError < Error; end
  class LockError < Error; end
  class TxnError < Error; end
  class WatchError < Error; end
  class ConfigError < Error; end

  # The call was cancelled.
  class Cancelled < Error; end

  # The call timed out; a write may have been applied.
  class DeadlineExceeded < Error; end

  # No member was able to serve the call; nothing was applied.
  class Unavailable < Error; end

  # The outcome of a write is unknown.
  class Ambiguous < Error; end

  # The store rejected the name and password, or the certificate.
  class AuthFailed < AuthError; end

  # The user has no permission for this call.
  class PermissionDenied < AuthError; end

  # The session is lost, and with it all its locks and leaderships.
  class SessionLost < SessionError; end

  # The object was created before a fork and is used in the child.
  class Forked < SessionError; end

  # The lock was never acquired, or is no longer held.
  class NotHeld < LockError; end

  # The caller is not the leader, or has lost the leadership.
  class NotLeader < LockError; end

  # The lock has a holder or waiters, and the call does not wait.
  class WouldBlock < LockError; end

  # The data was changed concurrently.
  class Conflict < TxnError; end

  # The transaction has too many operations.
  class TooManyOps < TxnError; end

  # The requested revision has been compacted.
  class Compacted < WatchError
    def compact_revision = @revision
  end

  # The buffer of a watch was full because the consumer was too slow.
  class Overflow < WatchError
    def resume_revision = @revision
  end

  # The store was replaced, or restored from a backup.
  class ClusterReset < WatchError; end

  # All members that responded returned older data than this client has already seen.
  class StaleRead < Error; end

  # The configuration does not parse, or does not fit its type.
  class InvalidConfig < ConfigError; end

  # The validator rejected the configuration.
  class Rejected < ConfigError; end

  # The service has no available instance.
  class NoInstances < Error; end

  # Another client has registered an instance with this id.
  class AlreadyRegistered < Error; end

  # The client or the store rejected an argument as invalid.
  class InvalidArgument < Error; end

  # The lease does not exist.
  class LeaseNotFound < Error; end

  # The object does not exist.
  class NotFound < Error; end

  # The object already exists.
  class AlreadyExists < Error; end

  # The state of the store does not allow the call.
  class FailedPrecondition < Error; end

  # The store is full, or a limit is reached.
  class ResourceExhausted < Error; end

  # The client, session or stream was closed.
  class Closed < Error; end

  # A bug in the client or in the store.
  class Internal < Error; end
end
