# frozen_string_literal: true

module Folkmoot
  # A client of Folkmoot or etcd. It is thread-safe; create one, and share it. After a fork, it opens new connections.
  #
  # Calls are retried on other members until the request times out. A write applies at most once, and raises
  # {Ambiguous} if its outcome stays unknown.
  class Client
    include Administration
    include Recipes

    # Like +new+, but waits for a member to respond. With a block, closes the client when the block ends.
    def self.open(endpoints = nil, **options, &block)
      Calls.scoped(block) do
        client = new(endpoints, **options)
        verified = client.tap(&:verify)
      ensure
        client&.close unless verified
      end
    end

    # Creates a client without contacting the store.
    #
    # @param endpoints [String, Array] "host:port" or URLs; by default FOLKMOOT_ENDPOINTS
    # @param tls [Hash] the files +ca+, +cert+ and +key+, or the texts +ca_pem+, +cert_pem+ and +key_pem+;
    #   +server_name+; +skip_verify+, for tests only. Without a CA, the system's CAs are trusted.
    # @param namespace prefix of all keys
    # @param connect_timeout timeout of one connection attempt; 2 s by default
    # @param request_timeout timeout of a request, including its retries; 5 s by default
    # @param auto_sync interval at which the endpoints are updated from the member list
    # @param bind_leases the leases that end about a second after this process dies: +:none+, +:registrations+ (the
    #   default) or +:all+
    def initialize(endpoints = nil, user: nil, password: nil, tls: nil, namespace: "", connect_timeout: nil,
                   request_timeout: nil, auto_sync: nil, bind_leases: nil)
      options = Native::ConnectOptions.new(
        endpoints: Arg.optional(:texts, endpoints, :endpoints), namespace: Arg.bytes(namespace, :namespace),
        user: Arg.optional(:text, user, :user), password: Arg.optional(:text, password, :password),
        password_command: nil, tls: tls.nil? ? nil : tls_options(**Arg.of_type(tls, Hash, :tls)),
        bind_leases: bind_leases.nil? ? nil : Arg.choice(bind_leases, Raw::BindLeases, :bind_leases),
        # Servers such as Puma overwrite the command line of each worker with a title.
        instance_id: nil, environment: nil, program_arguments: [Process.argv0, *ARGV].map { _1.to_s.dump },
        **Arg.times(connect_timeout:, request_timeout:, auto_sync:)
      )
      @handle = Calls.now { Native::NativeClient.new(options) }
    end

    # Checks the connection by waiting for any member to respond.
    def verify = Calls.await { @handle.verify(_1) }

    # Returns a client that adds this prefix to all keys. Closing either client closes both.
    def namespace(prefix)
      dup.tap { |client| client.handle = Calls.now { @handle.namespace(Arg.bytes(prefix, :prefix)) } }
    end

    # The id of the cluster, or 0 before a member has responded.
    def cluster_id = @handle.cluster_id

    def endpoints = Calls.now { @handle.endpoints }

    # Reads one key, and returns a {KeyValue} or nil.
    def get(key, **options) = range(Arg.bytes(key, :key), **options).kvs.first

    # Reads keys, and returns a {GetResponse}: <tt>range(prefix: "jobs/", limit: 10)</tt>. See {Op.get}.
    def range(key = nil, **options) = Calls.await { @handle.get(_1, Op.get(key, **options)[0]) }

    # Stores a value. See {Op.put}.
    def put(key, value, **options) = Calls.await { @handle.put(_1, Op.put(key, value, **options)[0]) }

    # Deletes one key, a range, or all keys with a <tt>prefix:</tt>. See {Op.delete}.
    def delete(key = nil, **options) = Calls.await { @handle.delete(_1, Op.delete(key, **options)[0]) }

    def txn = Txn.new(@handle)

    # Discards the history before this revision. With +physical+, waits until the space is freed.
    def compact(revision, physical: false)
      Calls.await { @handle.compact(_1, Arg.integer(revision, :revision), Arg.flag(physical, :physical)) }
    end

    # Watches keys. Each later change is delivered once and in order, even across reconnects.
    #
    # @param progress also delivers empty batches, which report the current revision
    # @param fail_when_full raises {Overflow} if the reader falls behind, instead of catching up later
    def watch(key = nil, prefix: nil, from_revision: nil, prev: false, no_puts: false, no_deletes: false,
              progress: false, fail_when_full: false, &block)
      options = Raw::WatchOptions.new(from_revision: Arg.optional(:integer, from_revision, :from_revision), buffer: nil,
                                      **Arg.flags(prev:, no_puts:, no_deletes:, progress:, fail_when_full:))
      Stream.open(block) { Calls.await { @handle.watch(_1, Arg.keys(key, prefix), options) } }
    end

    # Grants a lease that is not renewed. A {Session} renews its lease.
    def lease_grant(ttl) = Calls.await { @handle.lease_grant(_1, Arg.seconds(ttl, :ttl), nil) }

    # Revokes a lease and deletes its keys. Returns false if it did not exist.
    def lease_revoke(id) = Calls.await { @handle.lease_revoke(_1, Arg.integer(id, :id)) }

    # Returns the remaining time of a lease, or nil if it does not exist.
    def lease_ttl(id, keys: false) = Calls.await { @handle.lease_ttl(_1, Arg.integer(id, :id), Arg.flag(keys, :keys)) }

    def lease_keep_alive_once(id) = Calls.await { @handle.lease_renew(_1, Arg.integer(id, :id)) }

    def leases = Calls.await { @handle.leases(_1) }

    # Opens a session. With a block, closes it at the end.
    #
    # @param ttl how long it survives without contact with the store; 15 s by default
    # @param allow_short_ttl accepts a TTL so short that the session may expire during a Raft election
    def session(ttl: nil, allow_short_ttl: false, &block)
      options = Raw::SessionOptions.new(**Arg.times(ttl:), **Arg.flags(allow_short_ttl:))
      Calls.scoped(block) { Session.new(Calls.await { @handle.session(_1, options) }) }
    end

    # Waits for a lock, without a session. The wait continues through outages of the store, for at most +timeout+.
    # With a block, works like {Mutex#synchronize}.
    #
    # @param ttl how long the lock survives without contact with the store; 15 s by default
    def lock(name, timeout: nil, ttl: nil, owner: "", &block)
      lock_as(name, Raw::LockMode::EXCLUSIVE.new, acquire_options(timeout, ttl, owner), block)
    end

    # Like {#lock} if the lock has no holder and no waiter, and otherwise raises {WouldBlock}.
    def try_lock(name, ttl: nil, owner: "", &block)
      arguments = [Arg.text(name, :name), acquire_options(nil, ttl, owner)]
      Calls.holding(block) { Guard.new(Calls.await { @handle.try_lock(_1, *arguments) }) }
    end

    # Runs the block as the leader of an election, resigns, and returns its value. A loss of the leadership ends the
    # block, which runs again when this process is next elected. So does a block that raises during an outage of the
    # store. Any other exception is logged and raised. +timeout+ limits each campaign.
    def lead(name, value: "", ttl: nil, timeout: nil, &block)
      options = Raw::AcquireOptions.new(value: Arg.bytes(value, :value), **Arg.times(ttl:, timeout:))
      claims = Calls.now { @handle.candidate(Arg.text(name, :name), options, nil) }
      Calls.until_done(block, Leadership) { Calls.await { claims.claim(_1) } }
    end

    # Returns the names of the configuration namespaces.
    def configs = Calls.await { @handle.configs(_1) }

    # Returns each holder of a lock, election or other recipe whose name begins with +prefix+.
    def locks(prefix: "") = Calls.await { @handle.locks(_1, Arg.text(prefix, :prefix)) }

    # Returns the versions of a key with time and author, newest first. A +limit+ of 0 means all. Not available on etcd.
    def history(key, limit: 0)
      Calls.await { @handle.history(_1, Arg.bytes(key, :key), Arg.count(limit, :limit)) }
    end

    # Measures the busiest clients and prefixes of one endpoint, for up to a minute. Needs the role +root+. Not
    # available on etcd.
    def top(endpoint, duration)
      Calls.await { @handle.top(_1, Arg.text(endpoint, :endpoint), Arg.seconds(duration, :duration)) }
    end

    # Returns the leader of an election, or nil.
    def leader(name) = Calls.await { @handle.leader(_1, Arg.text(name, :name)) }

    # Observes the leader of an election, without being a candidate.
    def observe(name, &block) = Stream.open(block) { Calls.await { @handle.observe(_1, Arg.text(name, :name)) } }

    # Returns a registry. Its balancers prefer instances in +zone+.
    def registry(namespace, zone: "")
      Registry.new(@handle.registry(Arg.text(namespace, :namespace), Arg.text(zone, :zone)))
    end

    def config(namespace) = Config.new(@handle.config(Arg.text(namespace, :namespace)))

    def auth = Auth.new(@handle.auth)

    # Fails all requests and ends all streams. Close sessions first, or their locks remain for their TTL.
    def close = @handle.stop

    protected

    attr_writer :handle

    private

    def tls_options(ca: nil, cert: nil, key: nil, ca_pem: nil, cert_pem: nil, key_pem: nil, server_name: nil,
                    skip_verify: false)
      files = { ca:, cert:, key: }.to_h { |name, path| [:"#{name}_file", Arg.optional(:path, path, name)] }
      texts = { ca_pem:, cert_pem:, key_pem:, server_name: }.to_h { |name, text| [name, Arg.optional(:text, text, name)] }
      Native::TlsOptions.new(**files, **texts, **Arg.flags(skip_verify:))
    end
  end
end
