# frozen_string_literal: true

module Folkmoot
  # The configuration items of one namespace.
  class Config
    def initialize(handle) = @handle = handle

    # Returns an item as stored, or the value at a dotted path. +kind+ (+:item+ or +:path+) chooses if a name is both,
    # and +profile+ if several documents have the value. +publish+ takes the same names and options.
    def get(path, kind: nil, profile: nil)
      Calls.await { @handle.get(_1, Arg.text(path, :path), kind&.to_s, Arg.optional(:text, profile, :profile)) }
    end

    def items = Calls.await { @handle.items(_1) }

    # Updates items atomically, and returns the revision: <tt>publish({ "limits/max" => "7", "old" => nil })</tt>.
    # Values other than strings are written as JSON. The path of a Hash, Array or Struct must end with +.json+.
    # Raises {Conflict} if an item was set after the revision +based_on+.
    #
    # The change is one release, which +message+ describes. +replace+ removes all other items. +labels+ and +percent+
    # limit it to some readers, until +promote+ or +abort+. +keep+ sets how many releases the namespace keeps.
    def publish(items, based_on: nil, message: "", replace: false, labels: {}, percent: nil, keep: nil,
                kind: nil, profile: nil)
      items = Arg.table(items, :items, &:itself).to_h { |path, value| [path, encode(path, value)] }
      numbers = { based_on:, percent:, keep: }.each { |name, value| Arg.optional(:integer, value, name) }
      options = Raw::PublishOptions.new(message: Arg.text(message, :message), labels: labels_of(labels),
                                        **numbers, **Arg.flags(replace:))
      Calls.await { @handle.publish(_1, items, options, kind&.to_s, Arg.optional(:text, profile, :profile)) }
    end

    # Returns the kept releases, newest first.
    def history = Calls.await { @handle.history(_1) }

    # Returns the items that differ between two releases. By default, these are the changes of the newest one, without
    # secrets.
    def diff(before: nil, after: nil, show_secrets: false)
      before = Arg.optional(:integer, before, :before)
      after = Arg.optional(:integer, after, :after)
      Calls.await { @handle.diff(_1, before, after, Arg.flag(show_secrets, :show_secrets)) }
    end

    # Publishes the items of the release +to+ again. By default, this aborts the rollout, or else takes the last change
    # back.
    def rollback(to: nil, message: "")
      Calls.await { @handle.rollback(_1, Arg.optional(:integer, to, :to), Arg.text(message, :message)) }
    end

    # Publishes the values of the rollout to all readers.
    def promote(message: "") = Calls.await { @handle.promote(_1, Arg.text(message, :message)) }

    # Ends the rollout. Its readers return to the items of all others.
    def abort(message: "") = Calls.await { @handle.abort(_1, Arg.text(message, :message)) }

    # Stores the JSON Schema that each publication must match. +nil+ removes it.
    def set_schema(schema) = Calls.await { @handle.set_schema(_1, Arg.optional(:text, schema, :schema)) }

    # Returns the text of the JSON Schema.
    def schema = Calls.await { @handle.schema(_1) }

    # Returns the readers that report, with the release that each one runs.
    def readers = Calls.await { @handle.readers(_1) }

    # Waits until all readers run the publication at +revision+. The errors +REJECTED+ and +DEADLINE_EXCEEDED+ name the
    # readers that refuse it or lag. The default timeout is 30 s, plus the time for readers that restart in turns.
    # Fails with +FAILED_PRECONDITION+ if fewer than +min_readers+ confirm the release; pass 0 for a first deployment.
    def wait_for_readers(revision, timeout = nil, rollback_on_reject: false, min_readers: 1)
      revision = Arg.integer(revision, :revision)
      timeout = Arg.optional(:seconds, timeout, :timeout)
      rollback_on_reject = Arg.flag(rollback_on_reject, :rollback_on_reject)
      min_readers = Arg.integer(min_readers, :min_readers)
      Calls.await { @handle.wait_for_readers(_1, revision, timeout, rollback_on_reject, min_readers) }
    end

    # Yields a {ConfigEvent} for the current configuration and for each valid change. See {#typed} for the arguments.
    def watch(type = nil, **options)
      return enum_for(:watch, type, **options) unless block_given?

      typed(type, **options) { |config| config.watch { yield _1 if _1.kind == :changed } }
    end

    # Decodes the items into one object, and keeps it up to date. Raises if neither the store, the cache nor another
    # reader has a valid configuration.
    #
    # @param type [Class, #call, nil] a Struct, a class that takes the items as keywords, or a callable that takes them
    #   as a hash
    # @param extends fallback namespaces for values that this namespace does not set
    # @param validate [#call] receives the old configuration (nil at first) and the new one. It rejects the new one by
    #   raising or returning false.
    # @param cache_dir folder for the last valid configuration, so that the program can start without the store
    # @param initial_timeout how long to wait for the store before falling back to the cache
    # @param debounce changes are batched until none has arrived for this long
    # @param id id in reports and in rollouts to a percentage; the instance id by default
    # @param labels labels by which a rollout can select this reader
    # @param profiles select the documents of YAML and properties items, as in Spring
    # @param as_written whether a number that would print differently, such as +0123+ or +1.10+, arrives as its text
    # @param age_key_file file with the private keys that decrypt secrets; +FOLKMOOT_AGE_KEY_FILE+ by default
    def typed(type = nil, extends: [], validate: nil, cache_dir: nil, initial_timeout: nil, debounce: nil,
              id: nil, labels: {}, profiles: [], as_written: false, age_key_file: nil, &block)
      options = Raw::ConfigOptions.new(extends: Arg.texts(extends, :extends), **Arg.times(initial_timeout:, debounce:),
                                       cache_dir: Arg.optional(:path, cache_dir, :cache_dir),
                                       id: Arg.optional(:text, id, :id), labels: labels_of(labels),
                                       profiles: Arg.texts(profiles, :profiles), spring_properties: false,
                                       age_key_file: Arg.optional(:path, age_key_file, :age_key_file),
                                       json_schema: nil, **Arg.flags(as_written:))
      decode = decoder(type)
      Arg.optional(:callable, validate, :validate)
      Calls.scoped(block) do
        ConfigWatch.new(Calls.await { @handle.open_reader(_1, options, callback(type, decode, validate), nil) }, decode)
      end
    end

    private

    def labels_of(labels) = Arg.table(labels, :labels) { Arg.text(_1, :labels) }

    def encode(path, value)
      return value&.b if value.nil? || value.is_a?(String)

      text = JSON.generate(plain(value))
      # A plain item with an exponent would be read as a text.
      return text.b if path.end_with?(".json") || text.match?(/\A(true|false|[-.\d]+)\z/)

      raise TypeError, "the path of this value must end with .json path=#{path}"
    end

    # JSON would write any other object as the text of +to_s+.
    def plain(value)
      case value
      when nil, true, false, Integer, Float, String, Symbol then value
      when Array then value.map { plain(_1) }
      when Hash, ->(record) { record.respond_to?(:members) } then value.to_h.transform_values { plain(_1) }
      else raise TypeError, "JSON cannot hold a #{value.class}, convert it first"
      end
    end

    def decoder(type)
      convert = type.is_a?(Class) ? ->(items) { build(type, items) } : Arg.callable(type || :itself.to_proc, :type)
      ->(json) { json && convert.call(JSON.parse(json, symbolize_names: true, freeze: true)) }
    end

    # A Struct or Data ignores unknown items, because a publisher may add one before all readers have a member for it.
    def build(type, items)
      return type.new(**items) unless type.respond_to?(:members)
      return type.new(*items.values_at(*type.members)) if type < Struct && !type.keyword_init?

      type.new(**items.slice(*type.members))
    end

    def warn_of_unused(type, json)
      unused = type.respond_to?(:members) ? JSON.parse(json).keys - type.members.map(&:name) : []
      advice = "to put a file at the root, name it _ as in _.yaml"
      Calls.log(:warn, "the model has no field for these items; #{advice} unused=#{unused.join(",")}") if unused.any?
    end

    def callback(type, decode, validate)
      Dispatcher.current.callback do |candidate|
        value = decode.call(candidate.new_json)
        is_decoded = true
        warn_of_unused(type, candidate.new_json)
        is_rejected = validate&.call(decode.call(candidate.old_json), value) == false
        is_rejected ? candidate.reject("it returned false") : candidate.accept
      rescue Exception => e
        is_decoded ? candidate.reject(Calls.describe(e)) : candidate.misfit(Calls.describe(e))
      end
    end
  end

  # Restarts the typed configurations in a forked child, so that an idle worker does not keep an old value.
  module AfterFork
    READERS = ObjectSpace::WeakMap.new

    def self.restart
      READERS.values.each do |reader|
        Dispatcher.current
        reader.stale?
      rescue Error
        next
      end
    end

    def _fork = super.tap { AfterFork.restart if _1.zero? }

    def daemon(...) = super.tap { AfterFork.restart }

    Process.singleton_class.prepend(self)
  end
  private_constant :AfterFork

  # A configuration that is kept in sync with the store. After an invalid update, it keeps its last valid value.
  class ConfigWatch
    def initialize(handle, decode)
      @handle = handle
      @decode = decode
      @last = [0, nil]
      AfterFork::READERS[self] = self
    end

    # The last valid configuration. Sends no request.
    def current
      id, value = @last
      newer = Calls.now { @handle.current(id) }
      newer ? (@last = [newer.id, @decode.call(newer.json)]).last : value
    end

    # Whether the store is unreachable, in which case the configuration may be outdated.
    def stale? = Calls.now { @handle.is_stale }

    # Streams the current configuration, then each change. It may skip values, but never the latest.
    def watch(&block) = Stream.open(block, method(:event)) { Calls.now { @handle.watch } }

    # Stops updating the configuration once the streams of {#watch} are closed too.
    def close = @handle.stop

    # Omits the values, which may be secrets.
    def inspect = "#<#{self.class}>"

    private

    def event(raw)
      old, new = %i[old_json new_json].map { @decode.call(Records.field(raw, _1)) }
      Records.event(ConfigEvent, raw, old:, new:, error: Records.convert(Records.field(raw, :failure)))
    end
  end
end
