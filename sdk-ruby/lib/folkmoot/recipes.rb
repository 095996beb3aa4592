# frozen_string_literal: true

module Folkmoot
  # The methods of {Client} for jobs, shards, shared locks, views, counters, barriers and queues.
  #
  # +ttl+ is how long a held resource survives without contact with the store; 15 s by default.
  module Recipes
    # Yields a {Tick} for each tick of a schedule, in only one of the processes that run this job. Blocks until the
    # calling thread is interrupted, or raises {Closed} when the client closes.
    #
    # The block runs in a thread of its own, and a loss of the tick ends it. Its exception is recorded and logged, and
    # the job continues.
    #
    # @param schedule an interval such as "1h30m", or a cron expression with 5 or 6 fields
    # @param time_zone zone of a cron expression, such as "Europe/Oslo"; UTC by default
    # @param missed selects the missed ticks that still run: +:latest+, +:all+, or +:skip+ for none
    # @param repeat runs a tick again if its runner died, or if it failed during an outage of the store
    # @param time_limit seconds after which a run is ended, and recorded as failed
    # @param grace seconds for which a running tick may continue when the calling thread is interrupted
    def every(name, schedule, time_zone: nil, missed: :latest, repeat: false, ttl: nil, time_limit: nil, grace: nil,
              &block)
      options = Raw::JobOptions.new(
        time_zone: Arg.optional(:text, time_zone, :time_zone), missed: Arg.choice(missed, Raw::MissedTicks, :missed),
        **Arg.flags(repeat:), **Arg.times(ttl:, time_limit:, grace:), retries: 0, retry_delay: nil
      )
      Claims.serve(Arg.block(block), Tick) { @handle.job(Arg.text(name, :name), Arg.text(schedule, :schedule), options) }
    end

    # Returns the latest {JobRun} of a job, or nil.
    def last_run(name) = Calls.await { @handle.last_run(_1, Arg.text(name, :name)) }

    # Joins a group whose members share 1 to 4096 partitions evenly, and yields each owned {Partition} in a thread of
    # its own. Blocks like {#every}.
    #
    # The block is interrupted when its partition is lost or must move. A partition moves only after the block has
    # ended. A block that returns or raises starts again after 1 s.
    def shards(name, partitions, ttl: nil, &block)
      arguments = [Arg.text(name, :name), Arg.count(partitions, :partitions), Arg.optional(:seconds, ttl, :ttl)]
      Claims.serve(Arg.block(block), Partition) { @handle.shards(*arguments) }
    end

    # Like {Client#lock}, but admits up to +limit+ holders. If the limits of callers differ, the smallest holds.
    def semaphore(name, limit, timeout: nil, ttl: nil, owner: "", &block)
      mode = Raw::LockMode::SEMAPHORE.new(limit: Arg.count(limit, :limit))
      lock_as(name, mode, acquire_options(timeout, ttl, owner), block)
    end

    # Like {Client#lock}, but shared with other readers. A reader does not overtake a waiting writer.
    def read_lock(name, timeout: nil, ttl: nil, owner: "", &block)
      lock_as(name, Raw::LockMode::READ.new, acquire_options(timeout, ttl, owner), block)
    end

    # Like {Client#lock}: excludes readers and other writers. A read lock cannot be upgraded.
    def write_lock(name, timeout: nil, ttl: nil, owner: "", &block)
      lock_as(name, Raw::LockMode::WRITE.new, acquire_options(timeout, ttl, owner), block)
    end

    # Loads all keys with a prefix into a {View}. With a block, closes it at the end.
    def view(prefix, &block)
      Calls.scoped(block) { View.new(Calls.await { @handle.view(_1, Arg.bytes(prefix, :prefix)) }) }
    end

    # Adds to a decimal 64-bit counter atomically, and returns the sum. A missing key counts as 0. Raises
    # {FailedPrecondition} on overflow, or if the value is not a number.
    def increment(key, by: 1) = Calls.await { @handle.increment(_1, Arg.bytes(key, :key), Arg.integer(by, :by)) }

    # Yields an {Stm}, commits its writes atomically, and returns the value of the block.
    #
    # The block runs again after a conflict, so it must have no other effects. It writes nothing if it ends with an
    # exception, +break+ or +return+. Raises {Ambiguous} if the outcome of the commit stays unknown.
    def stm(&block)
      handle = Calls.now { @handle.stm }
      # Not +loop+, which would swallow a StopIteration from the block.
      while true
        result = Arg.block(block).call(Stm.new(handle))
        return result if Calls.await { handle.commit(_1) }
      end
    end

    # Holds a barrier until any client releases it, even if this process exits. Returns false if it was already held.
    def hold_barrier(name) = Calls.await { @handle.hold_barrier(_1, Arg.text(name, :name)) }

    # Releases a barrier. Returns false if it was not held.
    def release_barrier(name) = Calls.await { @handle.release_barrier(_1, Arg.text(name, :name)) }

    # Waits while a barrier is held. Raises {DeadlineExceeded} after +timeout+.
    def wait_barrier(name, timeout: nil)
      Calls.await { @handle.wait_barrier(_1, Arg.text(name, :name), Arg.optional(:seconds, timeout, :timeout)) }
    end

    # Waits at most +timeout+ until +count+ callers have entered, and yields a {Guard}. Then waits as long until all have
    # left, and returns the value of the block. A loss ends the block, and raises the reason.
    def double_barrier(name, count, timeout: nil, ttl: nil, &block)
      work = Arg.block(block)
      arguments = [Arg.text(name, :name), Arg.count(count, :count), acquire_options(timeout, ttl)]
      handle = nil
      body = ->(guard) { Calls.until_lost(guard) { work.call(guard) }.tap { Calls.await { handle.finish(_1, nil) } } }
      Calls.scoped(body) { Guard.new(handle = Calls.await { @handle.enter_barrier(_1, *arguments) }) }
    end

    # Appends a message to a queue, and returns its id. Raises {Ambiguous} if the outcome stays unknown.
    def enqueue(name, value) = Calls.await { @handle.enqueue(_1, Arg.text(name, :name), Arg.bytes(value, :value)) }

    # Waits at most +timeout+ for the next {Message} of a queue. With a block, works like {Mutex#synchronize}: the
    # message is released at the end, and delivered again unless the block has called {Message#ack}.
    #
    # @param retry_delay seconds until a failed message returns; 1 by default. It doubles up to 5 minutes.
    # @param max_attempts deliveries after which a message becomes a dead letter; 25 by default
    def receive(name, timeout: nil, ttl: nil, retry_delay: nil, max_attempts: nil, &block)
      arguments = [Arg.text(name, :name), receive_options(max_attempts, timeout:, ttl:, retry_delay:)]
      Calls.holding(block) { Message.new(Calls.await { @handle.receive(_1, *arguments) }) }
    end

    # Yields one {Message} after the other, and blocks like {#every}. If the block returns, the message is acknowledged.
    # An exception is recorded and logged, and the message is delivered again. The options are those of {#receive}.
    def consume(name, ttl: nil, retry_delay: nil, max_attempts: nil, &block)
      arguments = [Arg.text(name, :name), receive_options(max_attempts, timeout: nil, ttl:, retry_delay:)]
      Claims.serve(Arg.block(block), Message) { @handle.consumer(*arguments) }
    end

    private

    def receive_options(max_attempts, **times)
      max_attempts = Arg.optional(:count, max_attempts, :max_attempts)
      Raw::ReceiveOptions.new(max_attempts:, time_limit: nil, grace: nil, **Arg.times(**times))
    end

    def acquire_options(timeout, ttl, owner = "")
      Raw::AcquireOptions.new(value: Arg.bytes(owner, :owner), **Arg.times(ttl:, timeout:))
    end

    def lock_as(name, mode, options, block)
      arguments = [Arg.text(name, :name), mode, options, Fiber.current.object_id]
      Calls.holding(block) { Guard.new(Calls.await { @handle.lock_as(_1, *arguments) }) }
    end
  end

  # The claim on one tick of a job.
  class Tick < Held
    # The scheduled time, in milliseconds since 1970.
    def time_ms = Calls.now { @handle.info.time_ms }

    # The number of this run of the tick, from 1.
    def attempt = Calls.now { @handle.info.attempt }
  end

  # An owned partition of a group.
  class Partition < Held
    # The number of the partition, from 0.
    def index = Calls.now { @handle.info.index }
  end

  # A message of a queue. Other receivers skip it while it is held.
  class Message < Held
    def value = Calls.now { @handle.info.value }

    # The number of this delivery, from 1.
    def attempt = Calls.now { @handle.info.attempt }

    # Deletes the message from the queue. Raises {NotHeld} after a loss.
    def ack = Calls.await { @handle.finish(_1, nil) }

    # Releases the message for another delivery, and returns whether it was still held.
    def release = super
  end

  # A local copy of all keys with a prefix, which follows the store.
  class View
    def initialize(handle) = @handle = handle

    # Returns a {KeyValue} or nil. Sends no request.
    def get(key) = Calls.now { @handle.get(Arg.bytes(key, :key)) }

    # Returns a {ViewSnapshot}. Sends no request.
    def snapshot = Calls.now { @handle.snapshot }

    # Waits until the view has reached a revision, such as that of the caller's own write.
    def wait_for(revision, timeout: nil)
      Calls.await { @handle.wait_for(_1, Arg.integer(revision, :revision), Arg.optional(:seconds, timeout, :timeout)) }
    end

    # Stops following the store.
    def close = @handle.stop
  end

  # A transaction that reads from one revision, and buffers its writes until the commit.
  class Stm
    def initialize(handle) = @handle = handle

    # Returns the value of a key, or nil. Reads include the writes of this transaction.
    def get(key) = Calls.await { @handle.get(_1, Arg.bytes(key, :key)) }

    def put(key, value) = Calls.now { @handle.put(Arg.bytes(key, :key), Arg.bytes(value, :value)) }

    def delete(key) = Calls.now { @handle.delete(Arg.bytes(key, :key)) }
  end

  # Runs work for each tick, partition or message that this process claims.
  #
  # A tick gets a thread too. In the caller's thread, +Thread#raise+ would count as a failure of the work, and the job
  # would continue.
  class Claims
    # Yields for the native handle, and calls +work+ with a +type+ for each claim.
    def self.serve(work, type, &open) = Calls.scoped(:wait.to_proc) { new(Calls.now(&open), work, type) }

    def initialize(handle, work, type)
      @handle = handle
      @workers = []
      # In the caller's thread, an interrupt would cancel a claim in flight and lose its tick (J-11).
      # The workers inherit the mask, so they release their claims even if they are killed before they start.
      @claimer = Thread.handle_interrupt(Object => :never) { Thread.new { claim_all(work, type) } }
    end

    # Blocks until a claim fails, and raises its error.
    def wait
      error = Calls.interruptible { @claimer.value }
      raise error if error
    end

    def close
      Calls.await { @handle.drain(_1) }
    ensure
      leave
    end

    private

    # Returns the error that ends the loop.
    def claim_all(work, type)
      loop do
        claim = Calls.await { @handle.claim(_1) }
        @workers.select!(&:alive?)
        @workers << Thread.new { run(work, type.new(claim), claim) }
      end
    rescue StandardError => e
      e
    end

    # Leaves only after all work has ended, because other processes then take the claims over.
    def leave
      @claimer.kill.join
      @workers.each(&:kill).each(&:join)
    ensure
      Calls.await { @handle.leave(_1) }
    end

    def run(work, held, claim)
      failure = failure_of { Calls.until_lost(held) { work.call(held) } }
      Calls.await { claim.finish(_1, failure) }
    rescue Error
      # The claim ends with its session at the latest.
      nil
    ensure
      claim.work_ended
      Calls.close(held, quietly: true)
    end

    def failure_of(&block)
      Calls.interruptible(&block)
      nil
    rescue Exception => e
      Calls.describe(e)
    end
  end
  private_constant :Claims, :Recipes
end
