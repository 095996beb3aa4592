# frozen_string_literal: true

module Folkmoot
  # Starts native calls, and delivers their results ("completions"). Each process has one instance, with one thread.
  #
  # Calls take no lock, so they also work in signal handlers. The interpreter's lock makes operations on a hash atomic.
  class Dispatcher
    Waiter = Struct.new(:wakeups, :reply)
    @creation = Thread::Mutex.new

    def self.current
      return @current if @current&.pid == Process.pid
      raise ThreadError, "a signal handler has interrupted the first call of the process" if @creation.owned?

      # Spin, because Ruby allows +try_lock+ in a signal handler, but not +lock+.
      Thread.pass until @creation.try_lock
      begin
        @current&.pid == Process.pid ? @current : @current = new(@current)
      ensure
        @creation.unlock
      end
    end

    attr_reader :pid, :callbacks

    # A forked child keeps the callbacks of its +parent+, because typed configurations continue there.
    def initialize(parent)
      @pid = Process.pid
      @waiters = {}
      @callbacks = parent&.callbacks || {}
      @reading = Thread::Mutex.new
      @readable = IO.for_fd(Calls.now { Native.open_completions }, "r", autoclose: false)
      @is_stopped = false
      thread = Thread.new { run }
      thread.name = "folkmoot"
      # Puma warns about threads that lack this mark.
      thread.thread_variable_set(:fork_safe, true)
    end

    # Yields a new id to the block, which starts a call, and returns the reply. The caller must defer interrupts.
    def call
      waiter = Waiter.new(Thread::Queue.new)
      id = waiter.object_id
      @waiters[id] = waiter
      yield id
      Calls.interruptible { wait(waiter) }
      reply = waiter.reply
    ensure
      cancel(id, waiter) unless reply
    end

    # Registers a callback and returns its id. The callback is kept until the native library drops it.
    def callback(&block) = block.object_id.tap { @callbacks[_1] = block }

    private

    # Once the dispatcher thread has stopped, each waiter polls for completions itself.
    def wait(waiter) = (@is_stopped ? receive(0.01) : waiter.wakeups.pop until waiter.reply)

    def cancel(id, waiter)
      return Native.cancel_call(id) if @waiters.delete(id)

      # Another thread has removed the waiter, and is about to set the reply.
      Thread.pass until waiter.reply
      Native.discard_reply(waiter.reply)
    end

    def run
      Calls.interruptible { loop { receive(nil) } }
    ensure
      # At exit, Ruby kills this thread while other threads are still releasing their locks.
      @is_stopped = true
      @waiters.values.each { _1.wakeups << true }
    end

    def receive(timeout)
      @readable.wait_readable(timeout)
      Calls.uninterrupted do
        # The native call keeps the interpreter's lock, so it must not block.
        completions = @reading.synchronize { @readable.wait_readable(0) ? Native.next_completions : [] }
        completions.each { deliver(_1.id, _1.reply) }
      end
    end

    def deliver(id, reply)
      if (waiter = @waiters.delete(id))
        waiter.reply = reply
        waiter.wakeups << true
      elsif reply.log? then in_thread { Calls.log(reply.is_warning ? :warn : :info, reply.text) }
      elsif reply.done? then @callbacks.delete(id)
      elsif (callback = @callbacks[id]) then in_thread { callback.call(reply.value) } || Native.discard_reply(reply)
      else Native.discard_reply(reply)
      end
    end

    def in_thread(&block)
      Thread.new { Calls.interruptible(&block) }
    rescue ThreadError
      # The process is exiting or has too many threads.
      nil
    end
  end

  # Helpers for making native calls.
  module Calls
    module_function

    def interruptible(&block) = with_interrupts(:immediate, &block)

    def uninterrupted(&block) = with_interrupts(:never, &block)

    # Under a fiber scheduler, leave the interrupt mask alone, because all fibers of the thread share it. Fibers need no
    # mask anyway: they can only be stopped while they wait.
    def with_interrupts(timing) = Fiber.current_scheduler ? yield : Thread.handle_interrupt(Object => timing) { yield }

    # Runs a call that does not wait.
    def now(&)
      Records.convert(uninterrupted(&))
    rescue Native::CallError::Failed => e
      raise Records.error(e.failure), cause: nil
    end

    # Runs a call that waits. The block receives a call id, and must start the call with it.
    def await(&start)
      reply = uninterrupted { Dispatcher.current.call(&start) }
      reply.failed? ? raise(Records.error(reply.value)) : Records.convert(reply)
    end

    # Yields to open a resource, passes the resource to +body+, and then closes it. Without a +body+, returns the open
    # resource.
    def scoped(body)
      return yield unless body

      opened = []
      error = nil
      release = -> { close(opened.pop, quietly: error || Thread.current.status == "aborting") if opened.any? }
      begin
        uninterrupted { opened << yield }
        body.call(opened.first)
      rescue Exception => error
        raise
      ensure
        uninterrupted(&release)
      end
    ensure
      # Try again, in case an interrupt hit the +ensure+ above before it had deferred interrupts.
      uninterrupted(&release) if release
    end

    # Like {scoped}, for a lock or leadership whose loss ends +body+.
    def holding(body, &open) = scoped(body && ->(held) { until_lost(held) { body.call(held) } }, &open)

    # Like {holding}, but starts again for as long as the native library decides so. Yields for a native handle.
    def until_done(body, type)
      handle = nil
      holding(Arg.block(body)) { type.new(handle = yield) }
    rescue StandardError => e
      is_exiting = (e.cause in SignalException | SystemExit)
      !is_exiting && handle&.should_retry(utf8(e.full_message(highlight: false))) ? retry : raise
    end

    def until_lost(held)
      worker = Thread.current
      # Under a fiber scheduler, the exception would hit an arbitrary fiber.
      can_interrupt = Fiber.current_scheduler.nil?
      # Not a StandardError, so that a plain +rescue+ in the work does not swallow it.
      stop = Class.new(Exception)
      reason = nil
      begin
        watcher = Thread.new { worker.raise(stop, reason.message) if (reason = held.lost) && can_interrupt }
        yield
      ensure
        uninterrupted { watcher&.kill&.join }
      end
    rescue stop
      raise reason, cause: nil
    end

    # With +quietly+, an error from closing is only logged. Raising it would mask the block's own error, or revive a
    # thread that is being killed.
    def close(resource, quietly:)
      resource.close
    rescue Forked
      # The resource belongs to the parent process.
      nil
    rescue Error => e
      quietly ? log(:info, "release failed: #{e.message}") : raise
    end

    def log(level, text)
      return Folkmoot.logger.public_send(level, text) if Folkmoot.logger

      warn("folkmoot: #{text}") if level == :warn
    end

    def describe(error) = "#{error.class}: #{utf8(error.message)}"

    def utf8(text) = text.dup.force_encoding(Encoding::UTF_8).scrub
  end
  private_constant :Dispatcher, :Calls
end
