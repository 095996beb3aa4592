# frozen_string_literal: true

module Folkmoot
  # Starts native calls, and delivers their completions. Each process has one instance, with one thread.
  #
  # Calls take no lock, so they also work in signal handlers. The interpreter's lock makes operations on a hash atomic.
  class Dispatcher
    Waiter = Struct.new(:wakeups, :reply)
    @creation = Thread::Mutex.new

    def self.current
      return @current if @current&.pid == Process.pid
      raise ThreadError, "a signal handler has interrupted the first call of the process" if @creation.owned?

      # A signal handler may try a lock, but not wait for one.
      Thread.pass until @creation.try_lock
      begin
        @current&.pid == Process.pid ? @current : @current = new
      ensure
        @creation.unlock
      end
    end

    attr_reader :pid

    def initialize
      @pid = Process.pid
      @waiters = {}
      @callbacks = {}
      @reading = Thread::Mutex.new
      @readable = IO.for_fd(Calls.now { Native.open_completions }, "r", autoclose: false)
      @is_stopped = false
      thread = Thread.new { run }
      thread.name = "folkmoot"
      # Puma warns about threads that lack this mark.
      thread.thread_variable_set(:fork_safe, true)
    end

    # Yields a new id to the block, which starts a call, and returns the reply. Interrupts must be deferred.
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

    # Registers a callback until the native library drops it, and returns its id.
    def callback(&block) = block.object_id.tap { @callbacks[_1] = block }

    private

    # Without the thread, a waiter receives completions itself.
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
      # At exit, Ruby kills this thread while others still release their locks.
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

  # The forms of native calls.
  module Calls
    module_function

    def interruptible(&block) = with_interrupts(:immediate, &block)

    def uninterrupted(&block) = with_interrupts(:never, &block)

    # The fibers of a scheduler share the mask of their thread, and need none: they are stopped only while they wait.
    def with_interrupts(timing) = Fiber.current_scheduler ? yield : Thread.handle_interrupt(Object => timing) { yield }

    # Runs a call that does not wait.
    def now(&)
      Records.convert(uninterrupted(&))
    rescue Native::CallError::Failed => e
      raise Records.error(e.failure), cause: nil
    end

    # Runs a call that waits. The block starts it, with the id that it receives.
    def await(&start)
      reply = uninterrupted { Dispatcher.current.call(&start) }
      reply.failed? ? raise(Records.error(reply.value)) : Records.convert(reply)
    end

    # Opens a resource with the block. Passes it to +body+ and closes it, or returns it if there is no +body+.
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
      # An interrupt may arrive in the +ensure+ above before it has deferred them.
      uninterrupted(&release) if release
    end

    # An error of the release must not replace an error of the block, or revive a killed thread.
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

    def describe(error) = "#{error.class}: #{error.message.dup.force_encoding(Encoding::UTF_8).scrub}"
  end
  private_constant :Dispatcher, :Calls
end
