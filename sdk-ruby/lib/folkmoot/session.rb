# frozen_string_literal: true

module Folkmoot
  # A lease that native threads keep alive, even while Ruby is busy.
  #
  # Locks and leaderships end with their session. A lost session stays lost; open a new one.
  class Session
    def initialize(handle) = @handle = handle

    def lease = Calls.now { @handle.lease }

    def ttl = Calls.now { @handle.ttl }

    # Seconds that the session is certain to last without another keepalive.
    def remaining = Calls.now { @handle.remaining }

    # The last known state: +:active+, +:suspended+, +:lost+ or +:closed+. Call {#check} before relying on it.
    def state = Calls.now { @handle.state }

    # Streams the current state, then each change, until the session ends.
    def states(&block) = Stream.open(block) { Calls.now { @handle.states } }

    # Raises if the session is over. Sends no request.
    def check = Calls.now { @handle.check }

    # Waits until the session is over, and returns the reason.
    def lost = Calls.await { @handle.lost(_1) }

    # @param owner label shown to clients that list the holder and waiters
    # @param lock_delay extra wait after the previous holder has lost its session
    def mutex(name, owner: "", lock_delay: 0)
      lock_delay = Arg.seconds(lock_delay, :lock_delay)
      options = Raw::WaiterOptions.new(value: Arg.bytes(owner, :owner), lock_delay:)
      Mutex.new(Calls.now { @handle.mutex(Arg.text(name, :name), options) })
    end

    def election(name) = Election.new(Calls.now { @handle.election(Arg.text(name, :name)) })

    # Stops the keepalives without revoking the lease. Its keys remain for the TTL.
    def detach = Calls.now { @handle.detach }

    # Revokes the lease, which releases all locks. Waits at most 5 s; on failure, the lease is left to expire.
    def close = Calls.await { @handle.revoke(_1) }
  end

  # A held lock, leadership, tick, partition or message. It stays held until it is released or its session ends.
  #
  # A loss interrupts the block that received it, except under a fiber scheduler. A paused process notices the loss
  # late, so write to the store with {#txn}, and send {#token} to other resources.
  class Held
    def initialize(handle) = @handle = handle

    # The fencing token. Its revision is greater than those of all earlier holders.
    def token = Calls.now { @handle.token }

    def key = token.key

    # Raises if the lock or leadership was released, or the session has ended. This check sends no request, so it
    # detects a deleted key only within scoped work, or while the loss is awaited.
    def check = Calls.now { @handle.check }

    # Returns a transaction that the store rejects once the lock or leadership is lost.
    def txn = Txn.new(@handle)

    # Waits until the lock or leadership is lost, and returns the reason; nil after a normal release.
    def lost = Calls.await { @handle.lost(_1) }

    # Releases the lock or leadership, unless already released. Raises if it was lost earlier, because the caller's work
    # may then have run unprotected.
    def close = Calls.await { @handle.leave(_1) }

    private

    def release = Calls.await { @handle.release(_1) }
  end

  # A held lock.
  class Guard < Held
    # Releases the lock, and returns whether it was still held. An interrupt does not stop the release.
    def unlock = release

    # Keeps the lock until the session ends, even if this guard is closed.
    def detach = Calls.now { @handle.detach }
  end

  # A held leadership.
  class Leadership < Held
    # Changes the published value.
    def proclaim(value) = Calls.await { @handle.proclaim(_1, Arg.bytes(value, :value)) }

    # Resigns, and returns whether the leadership was still held. An interrupt does not stop the release.
    def resign = release
  end

  # A distributed lock. It is granted in request order, and is not reentrant.
  class Mutex
    def initialize(handle) = @handle = handle

    # Yields a {Guard} while the lock is held, and returns the value of the block. A loss ends the block, and raises
    # the reason.
    def synchronize(timeout: nil, &block)
      block ? lock(timeout:, &block) : raise(ArgumentError, "synchronize needs a block")
    end

    # Waits for the lock. After +timeout+, leaves the queue and raises {DeadlineExceeded}.
    def lock(timeout: nil, &block)
      timeout = Arg.optional(:seconds, timeout, :timeout)
      Calls.holding(block) { Guard.new(Calls.await { @handle.lock(_1, timeout, Fiber.current.object_id) }) }
    end

    # Acquires the lock if it has no holder and no waiter, and otherwise raises {WouldBlock}.
    def try_lock(&block) = Calls.holding(block) { Guard.new(Calls.await { @handle.try_lock(_1) }) }

    # Returns the holder and the waiters, in order.
    def contenders = Calls.await { @handle.contenders(_1) }
  end

  # An election of one leader. Candidates lead in the order of their arrival.
  class Election
    def initialize(handle) = @handle = handle

    # Waits until this candidate leads, and publishes +value+. With a block, resigns when the block ends.
    def campaign(value, timeout: nil, &block)
      arguments = [Arg.bytes(value, :value), Arg.optional(:seconds, timeout, :timeout)]
      Calls.holding(block) { Leadership.new(Calls.await { @handle.campaign(_1, *arguments) }) }
    end

    def leader = Calls.await { @handle.leader(_1) }

    # Streams the current leader, then each change. It may skip leaders, but never the latest.
    def observe(&block) = Stream.open(block) { Calls.await { @handle.observe(_1) } }
  end
end
