# frozen_string_literal: true

# The Ruby client as an actor of the conformance scenarios; see testing/conformance/README.md. Each call has a thread.

require_relative "../lib/folkmoot"

# Converts the values of the client to the JSON that scenarios compare.
module Show
  include Folkmoot

  def self.call(value)
    case value
    when Array then value.map { call(_1) }
    when Hash then value.transform_values { call(_1) }
    when Struct, Error then call(fields(value))
    else value
    end
  end

  def self.fields(one)
    case one
    when Error then { code: one.code, retryable: one.retryable?, maybe_applied: one.maybe_applied?, text: one.message }
    when KeyValue then { **one.to_h, leased: one.lease != 0 }
    when GetResponse, PutResponse, DeleteResponse then { **one.to_h, revision: one.header.revision }
    when TxnResponse then { **one.to_h, revision: one.header.revision, responses: one.responses.map { part(_1) } }
    when Lease then { id: one.id.to_s(16), ttl: one.ttl.to_i }
    when Event then { event: one.kind, key: one.kv.key, value: one.kv.value, prev: one.prev }
    when FencingToken, Contender then { **one.to_h, token: one.revision }
    when Instance then { **one.to_h.slice(:id, :weight, :zone), addr: one.addr, health: one.health.upcase }
    when JobRun then { **one.to_h, tick: one.tick_ms }
    when LockStatus then { name: one.name, owner: one.holder.owner, waiters: one.waiters.size, kind: one.kind }
    when Release then one.to_h
    when ConfigEvent then { **one.to_h, event: one.kind, code: one.error&.code }
    else one.to_h.transform_keys(kind: :event)
    end
  end

  def self.part(response)
    case response
    in GetResponse(kvs:) then { get: kvs }
    in DeleteResponse(deleted:) then { deleted: }
    in PutResponse then { put: {} }
    end
  end
end

# The client of this process, its session and its open objects.
class Actor
  TEXTS = %i[key value name namespace service zone owner id path lease schedule].to_h { [_1, ""] }.freeze
  Boom = Class.new(StandardError)
  SETTINGS = lambda do |items|
    { name: "", limits: {}, tags: [], **items } => { name: String => name, limits: Hash => limits, tags: Array => tags }
    { min: 0, max: 0, **limits } => { min: Integer => min, max: Integer => max }
    tags.all?(String) ? { name:, limits: { min:, max: }, tags: } : raise(TypeError, "tags must be strings")
  end

  def initialize
    @objects = {}
    @streams = {}
  end

  def perform(op, args, save)
    a = TEXTS.merge(args.compact)
    handle = @objects[a[:handle]]
    case op
    when "hello" then hello(a)
    when "kv.put"
      @client.put(a[:key], a[:value], lease: a[:lease] == "session" ? @session.lease : a[:lease].hex, **a.slice(:prev))
    when "kv.get" then @client.range(key(a), **a.slice(:prefix, :limit, :revision, :serializable))
    when "kv.delete" then @client.delete(key(a), **a.slice(:prefix))
    when "kv.txn" then @client.txn.when(*compares(a[:if])).and_then(*ops(a[:then])).or_else(*ops(a[:else])).commit
    when "lease.grant" then @client.lease_grant(a[:ttl])
    when "lease.revoke" then { existed: @client.lease_revoke(a[:lease].hex) }
    when "session.lost" then @session.lost
    when "session.lease" then { id: @session.lease.to_s(16) }
    when "mutex.lock" then (@objects[save] = mutex(a).lock).token
    when "client.lock" then (@objects[save] = lock(a)).token
    when "client.with_lock" then @client.lock(a[:name]) { a[:nested] == true ? @client.lock(a[:name]) : work(a, _1) }
    when "client.lead" then @client.lead(a[:name], value: a[:value]) { work(a, _1) }
    when "client.every" then every(a)
    when "client.keep_leading" then @client.lead(a[:name]) { |held| loop { put(a, held, "") && sleep(0.2) } }
    when "queue.consume" then consume(a)
    when "client.last_run" then @client.last_run(a[:name])
    when "client.shards" then @client.shards(a[:name], a[:count].to_i, **given(a, :ttl)) { put(a, _1, _1.index) && sleep }
    when "client.increment" then { value: @client.increment(a[:key], by: a[:by].to_i) }
    when "client.stm" then stm(a)
    when "view.get" then handle.get(a[:key])
    when "view.snapshot" then handle.snapshot
    when "barrier.hold" then { changed: @client.hold_barrier(a[:name]) }
    when "barrier.release" then { changed: @client.release_barrier(a[:name]) }
    when "queue.receive"
      message = @objects[save] = @client.receive(a[:name], **a.slice(:ttl, :timeout, :retry_delay, :max_attempts))
      { value: message.value, attempt: message.attempt }
    when "mutex.try_lock" then (@objects[save] = mutex(a).try_lock).token
    when "mutex.unlock" then { held: handle.unlock }
    when "mutex.contenders" then mutex(a).contenders
    when "mutex.run" then mutex(a).synchronize { work(a, _1) }
    when "election.campaign" then (@objects[save] = @session.election(a[:name]).campaign(a[:value])).token
    when "election.run" then @session.election(a[:name]).campaign(a[:value]) { work(a, _1) }
    when "election.resign" then { held: handle.resign }
    when "election.leader" then @client.leader(a[:name])
    when "guard.put" then handle.txn.put(a[:key], a[:value]).commit
    when "guard.lost" then handle.lost
    when "registry.register" then register(a, save)
    when "registry.resolve" then registry(a).resolve(a[:service])
    when "registry.services" then { names: registry(a).services }
    when "balancer.instances" then handle.instances
    when "balancer.pick" then handle.pick(a[:key]).tap { _1.done(_1.instance.id != a[:failing]) }.instance
    when "config.get" then config(a).get(a[:path], **a.slice(:kind, :profile))
    when "config.publish"
      options = a.slice(:based_on, :message, :kind, :profile)
      { revision: config(a).publish(a[:items] || {}, labels: a[:attrs] || {}, **options) }
    when /config\.(history|diff|rollback|promote|abort|readers)/ then config(a).public_send($1, **a.slice(:to))
    when "config.set_schema" then config(a).tap { _1.set_schema(a[:value]) }.schema
    when "config.wait"
      config(a).wait_for_readers(a[:revision], a[:timeout], rollback_on_reject: true, min_readers: a[:min_readers])
    when "client.configs" then @client.configs
    when "client.locks" then @client.locks
    when "config.current" then handle.current
    when "stream.next" then @streams.fetch(a[:handle]).pop.then { _1.is_a?(Symbol) ? { state: _1 } : _1 }
    else {}.tap { perform_without_result(op, a, save, handle) }
    end
  end

  private

  def perform_without_result(op, a, save, handle)
    case op
    when "bye"
      @objects.values.grep(Folkmoot::Registration).each(&:deregister)
      [@session, @client].compact.each(&:close)
    when "watch.open" then @streams[save] = @client.watch(key(a), from_revision: a[:from], **a.slice(:prefix, :prev))
    when "view.open" then @objects[save] = @client.view(a[:prefix].to_s)
    when "view.wait_for" then handle.wait_for(a[:revision].to_i)
    when "view.close" then handle.close
    when "barrier.wait" then @client.wait_barrier(a[:name], **given(a, :timeout))
    when "barrier.double" then @client.double_barrier(a[:name], a[:count].to_i, **given(a, :timeout)) { work(a, _1) }
    when "queue.enqueue" then @client.enqueue(a[:name], a[:value])
    when "queue.ack" then handle.ack
    when "queue.release" then handle.release
    when "session.check" then @session.check
    when "session.close" then @session.close
    when "session.states" then @streams[save] = @session.states
    when "election.proclaim" then handle.proclaim(a[:value])
    when "election.observe" then @streams[save] = @client.observe(a[:name])
    when "guard.check" then handle.check
    when "guard.drop" then Thread.new { handle.close }.report_on_exception = false
    when "registry.subscribe" then @streams[save] = registry(a).subscribe(a[:service])
    when "registry.subscribe_all" then @streams[save] = registry(a).subscribe_all
    when "registry.balancer" then @objects[save] = registry(a).balancer(a[:service], **a.slice(:policy))
    when "registration.health" then handle.health = a[:health]
    when "registration.drain" then handle.drain(a.fetch(:grace, 5))
    when "registration.deregister" then handle.deregister
    when "config.open" then @streams[save] = (@objects[save] = open_config(a)).watch
    when "stream.close" then [@streams.fetch(a[:handle]), *[handle].grep(Folkmoot::ConfigWatch)].each(&:close)
    else raise "there is no operation #{op}"
    end
  end

  def key(a) = (a.fetch(:key, "") unless a[:prefix])

  def given(a, *names) = a.slice(*names).reject { |_, value| [0, ""].include?(value) }

  def put(a, held, suffix) = held.txn.put("#{a[:key]}#{suffix}", a[:value]).commit

  def mutex(a) = @session.mutex(a[:name], **a.slice(:owner, :lock_delay))

  def registry(a) = @client.registry(a[:namespace], zone: a[:zone]).matching(**a.fetch(:filter, {}))

  def config(a) = @client.config(a[:namespace])

  def hello(a)
    # Ruby has no options for an environment and a password command, only the variables.
    ENV["FOLKMOOT_ENVIRONMENT"] = a[:environment]
    ENV["FOLKMOOT_PASSWORD_COMMAND"] = a[:password_command]
    ENV["FOLKMOOT_USER"] = a[:password_command] && a.delete(:user)
    @client = Folkmoot::Client.public_send(a[:lazy] ? :new : :open, a[:endpoints], **a.slice(:user, :password, :tls))
    @folder = a[:folder]
    @session = @client.session(ttl: a[:ttl], allow_short_ttl: true) if a[:ttl]
    { language: "ruby", version: Folkmoot::VERSION }
  end

  def lock(a)
    options = given(a, :timeout, :ttl)
    case a[:mode]
    when "try" then @client.try_lock(a[:name], **options)
    when "read" then @client.read_lock(a[:name], **options)
    when "write" then @client.write_lock(a[:name], **options)
    when "semaphore" then @client.semaphore(a[:name], a[:limit].to_i, **options)
    else @client.lock(a[:name], **options)
    end
  end

  def consume(a)
    @client.consume(a[:name], **given(a, :retry_delay, :max_attempts)) do |message|
      put(a, message, "#{message.value}/#{message.attempt}")
      raise Boom, "boom" if message.value == "boom"
    end
  end

  def every(a)
    @client.every(a[:name], a[:schedule], **given(a, :time_zone, :missed, :repeat, :ttl, :time_limit)) do |tick|
      suffix = "#{tick.time_ms}/#{tick.attempt}"
      revision = put(a, tick, suffix).header.revision
      @client.watch(a[:key] + suffix, from_revision: revision + 1) { break } if a[:hold]
      raise Boom, "boom" if a[:fail]
    end
  end

  def stm(a)
    @client.stm do |tx|
      Array.new(a[:count].to_i) { "#{a[:prefix]}#{_1}" }.each { tx.put(_1, (tx.get(_1).to_i + 1).to_s) }
      a[:fail] ? raise(Boom) : { value: tx.get("#{a[:prefix]}0").to_i }
    end
  rescue Boom
    { raised: true }
  end

  def compares(list)
    list.to_a.map do |a|
      arguments = [a[:prefix] || key(a), a[:is].sub(/\A=/, "=="), a.fetch(:to, 0)]
      Folkmoot::Compare.public_send(a[:target], *arguments, prefix: a.key?(:prefix))
    end
  end

  def ops(list)
    list.to_a.map(&:first).map do |name, a|
      Folkmoot::Op.public_send(name, key(a), *(a.fetch(:value, "") if name == :put), **a.slice(:prefix))
    end
  end

  def register(a, save)
    host, _, port = a[:addr].to_s.rpartition(":")
    options = a.slice(:id, :zone, :tags, :weight, :ttl, :on_conflict)
    registration = @objects[save] = registry(a).register(a[:service], host:, port: port.to_i, **options)
    @streams[save] = registration.events
    { id: registration.id }
  end

  def open_config(a)
    validate = ->(_old, new) { raise "min is above max" if new[:limits][:min] > new[:limits][:max] } if a[:validate]
    config(a).typed(SETTINGS, validate:, cache_dir: (@folder if a[:cache]), labels: a[:attrs] || {},
                              **a.slice(:extends, :profiles, :initial_timeout))
  end

  # Puts a key, and returns when another client deletes it.
  def work(a, held)
    @client.watch(a[:key], from_revision: @client.put(a[:key], "").header.revision + 1) { return held.token }
  end
end

# The interrupt arrives only while the client waits. Anywhere else, it could discard a guard that was just returned.
def outcome
  { result: Show.call(yield) }
rescue Interrupt
  { cancelled: true }
rescue Folkmoot::Error, ArgumentError => e
  { error: Show.call(e.is_a?(ArgumentError) ? Folkmoot::InvalidArgument.new(e.message) : e) }
rescue StandardError => e
  { fault: e.full_message(highlight: false) }
end

actor = Actor.new
threads = {}
$stdout.sync = true
$stdin.set_encoding(Encoding::UTF_8).each_line do |line|
  request = JSON.parse(line, symbolize_names: true)
  next threads[request[:cancel]]&.raise(Interrupt) if request[:cancel]

  # The thread inherits this mask, so it sends a response even if it is cancelled before it starts running.
  threads[request[:id]] = Thread.handle_interrupt(Interrupt => :never) do
    Thread.new do
      response = outcome { actor.perform(request[:op], request[:args] || {}, request[:save] || request[:op]) }
      $stdout.write("#{JSON.generate({ id: request[:id], **response })}\n")
    end
  end
end
