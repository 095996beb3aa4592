# frozen_string_literal: true

module Folkmoot
  # The services of one namespace.
  class Registry
    def initialize(handle) = @handle = handle

    # Registers an instance, and registers it again after failures of the store. With a block, drains it for +drain+
    # seconds at the end, and deregisters it.
    #
    # @param id id within the service; derived from the client's instance id by default
    # @param ttl how long the instance stays listed without contact with the store; 15 s by default
    # @param on_conflict action if the id is taken: +:fail+ or +:takeover+; +:suffix+ always adds the address to the id
    # @param health [#call] runs every 5 s, and returns true, false or a status such as +:degraded+. The health changes
    #   after three bad or two good results in a row. A check that raises, or takes more than 3 s, counts as +:down+.
    #   It may add a reason: <tt>[:down, "database unreachable"]</tt>.
    def register(service, host:, port:, id: "", weight: 100, zone: "", version: "", ports: {}, attrs: {}, status: :up,
                 tags: [], ttl: nil, on_conflict: :fail, health: nil, drain: 5, &block)
      instance = Raw::Instance.new(
        **{ service:, host:, id:, zone:, version: }.to_h { |name, value| [name, Arg.text(value, name)] },
        port: Arg.integer(port, :port, 0..65_535), weight: Arg.integer(weight, :weight, 0...2**32),
        ports: Arg.table(ports, :ports) { Arg.integer(_1, :ports, 0..65_535) },
        attrs: Arg.table(attrs, :attrs) { Arg.text(_1, :attrs) }, tags: Arg.texts(tags, :tags),
        health: Arg.health(status, :status), namespace: "", incarnation: "", ttl: 0
      )
      options = Raw::RegisterOptions.new(ttl: Arg.optional(:seconds, ttl, :ttl),
                                         on_conflict: Arg.choice(on_conflict, Raw::OnConflict, :on_conflict))
      grace = Arg.seconds(drain, :drain).to_f
      check = Arg.optional(:callable, health, :health)
      Calls.scoped(block) do
        Registration.new(Calls.await { @handle.register(_1, instance, options, check && callback(check)) }, grace)
      end
    end

    # Returns a registry whose {#resolve}, {#subscribe} and {#balancer} find only such instances.
    def matching(version: nil, zone: nil, tags: [], attrs: {})
      filter = Raw::Filter.new(version: Arg.optional(:text, version, :version), zone: Arg.optional(:text, zone, :zone),
                               tags: Arg.texts(tags, :tags), attrs: Arg.table(attrs, :attrs) { Arg.text(_1, :attrs) })
      Registry.new(Calls.now { @handle.matching(filter) })
    end

    # Returns the current instances of a service.
    def resolve(service) = Calls.await { @handle.resolve(_1, Arg.text(service, :service)) }

    # Watches a service: all instances first, then each change.
    def subscribe(service, &block)
      Stream.open(block) { Calls.await { @handle.subscribe(_1, Arg.text(service, :service)) } }
    end

    # Returns the sorted names of the services that have an instance.
    def services = Calls.await { @handle.services(_1) }

    # Watches all services of the namespace: all instances first, then each change.
    def subscribe_all(&block)
      Stream.open(block) { Calls.await { @handle.subscribe_all(_1) } }
    end

    # @param policy +:round_robin+, +:weighted_random+, +:p2c+ or +:ring_hash+
    def balancer(service, policy: :round_robin, &block)
      arguments = [Arg.text(service, :service), Arg.choice(policy, Raw::Policy, :policy)]
      Calls.scoped(block) { Balancer.new(Calls.await { @handle.balancer(_1, *arguments) }) }
    end

    private

    def callback(check)
      Dispatcher.current.callback do |probe|
        status, stated = check.call
        reason = Arg.text(stated || "", "reason of the health check")
        health = Arg.health(status, "result of the health check")
      rescue Exception => e
        # Only the log gets the message, which can be secret.
        reason = "check raised #{e.class}"
        Calls.log(:warn, "health check failed, counting it as down: #{Calls.describe(e)}")
      ensure
        probe.answer(health || Raw::Health::DOWN, reason || "")
      end
    end
  end

  # A registered instance. It stays until it is deregistered or its client closes.
  class Registration
    def initialize(handle, grace)
      @handle = handle
      @grace = grace
    end

    def id = Calls.now { @handle.id }

    # Takes a status, or a status and its reason: <tt>registration.health = :down, "database unreachable"</tt>.
    def health=(health)
      status, reason = health
      Calls.now { @handle.set_health(Arg.health(status, :health), Arg.text(reason || "", :reason)) }
    end

    # Returns this registration's event stream, which all callers share. It buffers up to 64 unread events.
    def events(&block) = Stream.open(nil) { Calls.now { @handle.events } }.tap { _1.each(&block) }

    # Marks the instance as draining, and waits so that clients stop sending calls.
    def drain(grace = @grace) = Calls.await { @handle.drain(_1, Arg.seconds(grace, :grace)) }

    # Removes the instance at once. Further calls have no effect.
    def deregister = Calls.await { @handle.deregister(_1) }

    # Marks the instance as down for this reason, and removes it at once, so that its end counts as a crash.
    def fail(reason) = Calls.await { @handle.fail(_1, Arg.text(reason, :reason)) }

    # On SIGTERM, calls {#close} before the present handler of the signal, so that a server goes on serving during the
    # drain. Call it after the server has set its handler. A second signal ends the wait.
    def drain_on_stop
      previous = Signal.trap("TERM") do
        Signal.trap("TERM", previous)
        # A handler runs on the main thread, on which the server may accept connections.
        Thread.new do
          close
        rescue Error
          # The instance expires after its TTL, or belongs to the parent process.
          nil
        ensure
          Process.kill("TERM", Process.pid)
        end
      end
      self
    end

    # Drains the instance, and deregisters it.
    def close
      drain if @grace.positive?
    rescue Closed
      # It is deregistered already.
      nil
    ensure
      deregister
    end
  end

  # Picks instances of a service locally. While the store is unreachable, it uses the last known instances.
  class Balancer
    def initialize(handle) = @handle = handle

    # Selects an instance for one call, or raises {NoInstances}. +key+ is for the policy +:ring_hash+.
    #
    # With a block, yields the {Pick} and reports the result: an error counts as a failure of the instance.
    def pick(key = nil)
      pick = Pick.new(Calls.now { @handle.pick(Arg.optional(:bytes, key, :key)) })
      return pick unless block_given?

      begin
        yield pick
      rescue StandardError => e
        raise
      ensure
        pick.done(e.nil?)
      end
    end

    def instances = Calls.now { @handle.instances }

    def close = @handle.stop
  end

  # An instance that was selected for one call.
  class Pick
    def initialize(handle) = @handle = handle

    def instance = @instance ||= Calls.now { @handle.instance }

    def addr = instance.addr

    # Reports the result; only the first report counts. +latency+ defaults to the time since the pick.
    def done(success, latency: nil)
      Calls.now { @handle.finish(Arg.flag(success, :success), Arg.optional(:seconds, latency, :latency)) }
    end
  end
end
