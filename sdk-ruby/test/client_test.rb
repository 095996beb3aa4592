# frozen_string_literal: true

require "folkmoot"
require "logger"
require "minitest/autorun"
require "net/http"
require "timeout"
require "tmpdir"

# Guarantees of the Ruby client that the conformance scenarios cannot express.
class ClientTest < Minitest::Test
  TESTD = IO.popen([File.expand_path("../folkmoot-testd", ENV.fetch("FOLKMOOT_BINARY"))], "r+", err: File::NULL)
  CONTROL = URI(JSON.parse(TESTD.readline)["control"])

  def request(method, path, **body)
    JSON.parse(Net::HTTP.start(CONTROL.host, CONTROL.port) { _1.send_request(method, path, body.to_json).body })
  end

  def run = Timeout.timeout(180, Timeout::Error) { super }

  def setup
    @world = request("POST", "/worlds")
    @endpoint = @world["addresses"].first
    @client = Folkmoot::Client.open(@endpoint)
  end

  def teardown
    @client.close
    request("DELETE", "/worlds/#{@world["world"]}")
  end

  # Counts all keys but the records of recipes, which outlast a call (M-15).
  def key_count = @client.range(prefix: "").map(&:key).grep_v(%r{\A\.folkmoot/recipes/}).size

  def eventually = (sleep 0.02 until yield)

  def register(**options, &block)
    @client.registry("r").register("s", host: "h", port: 1, ttl: 5, drain: 0, **options, &block)
  end

  def ruby(program, env = {})
    IO.popen(env, [RbConfig.ruby, "-I", "#{__dir__}/../lib", "-e", program, @endpoint], err: %i[child out], &:read)
  end

  def test_a_waiter_blocks_no_other_thread_and_leaves_the_queue_when_killed
    mutex = @client.session.mutex("m")
    @client.session.mutex("m").synchronize do
      waiter = Thread.new { mutex.lock }
      eventually { key_count == 2 }
      waiter.kill.join
      eventually { key_count == 1 }
      assert_raises(Timeout::Error) { Timeout.timeout(0.1) { mutex.lock } }
      assert_raises(Folkmoot::DeadlineExceeded) { mutex.lock(timeout: 0.1) }
    end
    eventually { key_count.zero? }
  end

  # Kills calling threads after a random delay, which adapts so that the kill races with completion on any machine.
  def kill_at_random(&call)
    random = Random.new(1)
    seconds = 0.001
    kills = 0
    while kills < 1000
      thread = Thread.new { [call.call] }
      sleep seconds * random.rand
      kills += 1 unless (is_complete = thread.kill.value)
      seconds = [seconds * (is_complete ? 0.9 : 1.01), 0.01].min
    end
  end

  def test_random_thread_kills_leak_nothing
    @client.session(ttl: 300) do |session|
      # The garbage collector would end a leaked session, and so hide the leak.
      GC.disable
      kill_at_random { session.mutex("m").synchronize { nil } }
      kill_at_random { session.mutex("m#{rand}").try_lock { nil } }
      kill_at_random { session.election("e").campaign("v") { nil } }
      kill_at_random { register { nil } }
      kill_at_random { @client.session(ttl: 5) { nil } }
      eventually { key_count.zero? && @client.leases.size == 1 }
    end
  ensure
    GC.enable
  end

  def test_garbage_collection_releases_nothing
    Folkmoot.logger = Logger.new(log = StringIO.new)
    # The collector scans stacks conservatively, so create the objects in a thread whose stack then goes away.
    Thread.new do
      held = [@client.session.mutex("m").lock, register(health: -> { true })]
      assert_equal held.size, key_count
      held.clear
    end.join
    eventually { GC.start || %w[lock registration].all? { log.string.include?("#{_1} was garbage-collected") } }
    assert_equal 2, key_count
  ensure
    Folkmoot.logger = nil
  end

  def test_a_loss_ends_a_block_that_rescues_errors
    mutex = @client.session.mutex("m")
    assert_raises(Folkmoot::NotHeld) do
      mutex.synchronize do |guard|
        assert_raises(Folkmoot::FailedPrecondition) { mutex.lock }
        @client.delete(guard.key)
        sleep
      rescue StandardError
        flunk "the work has rescued its interruption"
      end
    end
    assert_equal(1, mutex.synchronize { key_count })
  end

  def test_an_interrupt_ends_a_job_but_an_exception_of_its_work_does_not
    ticks = Queue.new
    runs = 0
    work = ->(tick) { (runs += 1) == 1 ? raise(NotImplementedError, "\xff") : ticks.push(tick) && sleep }
    capture_io do
      job = Thread.new { assert_raises(IOError) { @client.every("j", "10ms", &work) } }
      tick = ticks.pop
      job.raise(IOError)
      job.join
      assert_equal [tick.time_ms, :interrupted], @client.last_run("j").to_h.values_at(:tick_ms, :state)
    end
    assert_empty @client.leases
  end

  def test_an_interrupted_job_lets_its_tick_finish_within_the_grace
    job = Thread.current
    work = lambda do |tick|
      job.raise(IOError)
      10.times { tick.txn.put("k", "").commit }
    end
    capture_io { assert_raises(IOError) { @client.every("j", "10ms", grace: 60, &work) } }
    assert_equal :succeeded, @client.last_run("j").state
  end

  def test_j_11_a_tick_whose_claim_is_in_flight_at_the_interrupt_still_runs
    world = "/worlds/#{@world["world"]}"
    Folkmoot::Client.open(request("POST", "#{world}/client", name: "slow")["endpoints"]) do |slow|
      # With this delay, we see the claim before the job learns that it has won.
      request("POST", "#{world}/delay", client: "slow", ms: 100)
      job = Thread.new { slow.every("j", "10ms", grace: 60) { nil } }
      eventually { @client.last_run("j") }
      job.kill.join
    end
    assert_equal :succeeded, @client.last_run("j").state
  end

  def test_a_tick_waits_for_the_cleanup_of_a_lost_one_and_a_close_ends_it
    events = Queue.new
    work = lambda do |_tick|
      events.push(:start) && sleep
    ensure
      sleep 0.3 # a slow cleanup
      events.push(:end)
    end
    capture_io do
      job = Thread.new { assert_raises(Folkmoot::Closed) { @client.every("j", "10ms", &work) } }
      events.pop
      @client.delete("j/runner")
      seen = Array.new(2) { events.pop }
      @client.close
      job.join
      assert_equal %i[end start], seen
    end
  end

  def test_a_killed_member_owns_its_partitions_until_their_ensure_clauses_have_run
    started = Queue.new
    member = Thread.new do
      @client.shards("g", 3) do |partition|
        started.push(partition) && sleep
      ensure
        partition.txn.put("saved/#{partition.index}", "").commit
      end
    end
    3.times { started.pop }
    member.kill.join
    assert_equal %w[.folkmoot/recipes/g/shards saved/0 saved/1 saved/2], @client.range(prefix: "").map(&:key)
  end

  def test_closing_the_client_ends_the_threads_of_shards
    workers = Queue.new
    member = Thread.new do
      assert_raises(Folkmoot::Closed) { @client.shards("g", 1) { workers.push(Thread.current) && sleep } }
    end
    worker = workers.pop
    @client.close
    member.join
    refute_predicate worker, :alive?
  end

  def test_a_block_that_ends_early_neither_commits_nor_acknowledges
    @client.stm { break _1.put("k", "v") }
    assert_raises(StopIteration) { @client.stm { _1.put("k", [].each.next) } }
    @client.enqueue("q", "é")
    assert_equal("é", @client.receive("q") { break _1.value })
    assert_equal(2, @client.receive("q") { _1.tap(&:ack).attempt })
    assert_equal 0, key_count
  end

  def test_rw_2_a_thread_cannot_upgrade_its_read_lock
    @client.read_lock("m") do
      Thread.new { @client.read_lock("m") { nil } }.join
      assert_raises(Folkmoot::FailedPrecondition) { @client.write_lock("m", timeout: 30) }
    end
  end

  def test_forked_child_uses_the_client_but_not_the_locks_of_its_parent
    @client.session.mutex("m").synchronize do |guard|
      child = fork do
        assert_match(/fork/, assert_raises(Folkmoot::Forked) { guard.unlock }.message)
        @client.session { |session| session.mutex("other").synchronize { _1.txn.put("child", "ran").commit } }
        @client.config("c").typed(&:current)
        @client.close
      end
      assert_predicate Process.wait2(child).last, :success?
      assert_equal "ran", @client.get("child").value
    end
  end

  def test_cf_13_a_configuration_follows_the_store_in_a_forked_child
    @client.config("c").publish({ "n" => 1 })
    config = @client.config("c").typed
    child = fork do
      @client.config("c").publish({ "db.json" => Struct.new(:pin).new("007") })
      Timeout.timeout(60) { eventually { config.current == { n: 1, db: { pin: "007" } } } }
    end
    assert_predicate Process.wait2(child).last, :success?
  end

  def test_a_reader_decrypts_a_secret_only_with_the_key
    ciphertext = "folkmoot-age:754440e74418485a:YWdlLWVuY3J5cHRpb24ub3JnL3YxCi0+IFgyNTUxOSAyc1R0ZE9KTH" \
                 "NBN05MZWhQQUs1Zk9YWVdhMDFYdWxDQ2VOeWk0TzdSNmtzCndYeDIzQWlUTk1jZE5IQnQ2RFQyRHJWVjJITn" \
                 "ptOVpqcnRXQURYMFRla28KLS0tIGFMcVdoTlEwTkQ4RllKMXRUcWx5bUloQ3YzK2sxVEEvN0xqb1UwMFFiRk" \
                 "0K3NRngILpjNzNVWYi8sno3wtshRSQLDWA6KFjG5ZKk+27LAOUg+k19as853yrXhGzQA=="
    @client.put("config/c/items/password", ciphertext)
    assert_match(/no key is set/, assert_raises(Folkmoot::InvalidConfig) { @client.config("c").typed }.message)
    Dir.mktmpdir do |dir|
      File.write("#{dir}/key", "AGE-SECRET-KEY-1XE02JNHV2X2C72AC4RRSYGXTQ0NNN4VLYWT2E09D77TNDYRCEJZQA0CV7Y")
      assert_equal({ password: "hunter2" }, @client.config("c").typed(age_key_file: "#{dir}/key", &:current))
    end
  end

  def test_tokens_compare_and_results_enumerate
    first, second = Array.new(2) { @client.lock("m", &:token) }
    assert_operator first, :<, second
    @client.put("k", JSON.generate([first]))
    assert_equal ["[#{first.revision}]"], @client.range(prefix: "k").map(&:value)
  end

  def test_holder_sees_a_lost_session
    session = @client.session(ttl: 5)
    guard = session.mutex("m").lock
    @client.lease_revoke(session.lease)
    assert_kind_of Folkmoot::Error, guard.lost
    assert_kind_of Folkmoot::SessionLost, session.lost
    assert_raises(Folkmoot::SessionLost) { guard.close }
  end

  def test_exit_releases_the_locks_of_other_threads_and_calls_work_in_signal_handlers
    assert_equal "", ruby(<<~RUBY)
      require "folkmoot"
      client = Folkmoot::Client.open(ARGV[0])
      trap("TERM") { client.put("signal", "") && exit }
      Thread.new { client.session(ttl: 300) { _1.mutex("m").synchronize { Process.kill("TERM", $$) && sleep } } }.join
    RUBY
    assert_equal ["signal"], @client.range(prefix: "").kvs.map(&:key)
  end

  def test_a_thread_that_has_made_a_call_may_end_after_the_vm_is_destroyed
    skip "needs /proc" unless RUBY_PLATFORM.include?("linux")
    Dir.mktmpdir do |folder|
      # Keeps the process alive after the VM is gone, until the native thread has ended.
      File.write("#{folder}/linger.c", <<~C)
        #include <stdio.h>
        #include <stdlib.h>
        #include <unistd.h>
        __attribute__((destructor)) static void linger(void) {
          while (access(getenv("THREAD_PATH"), F_OK) == 0) usleep(10000);
          puts("thread has ended");
        }
      C
      system("cc -shared -fPIC -o linger.so linger.c", chdir: folder, exception: true)

      assert_equal "thread has ended\n", ruby(<<~'RUBY', "LD_PRELOAD" => "#{folder}/linger.so")
        require "folkmoot"
        Thread.new do
          Folkmoot::Client.open(ARGV[0]) { _1.get("k") }
          ENV["THREAD_PATH"] = File.realpath("/proc/thread-self")
        end.join
      RUBY
    end
  end

  def test_other_users_of_the_ffi_gem_still_get_their_errno
    libc = Module.new.extend(FFI::Library)
    libc.ffi_lib(FFI::Library::LIBC)
    libc.attach_function(:close, [:int], :int)
    assert_equal [-1, Errno::EBADF::Errno], [libc.close(-1), FFI.errno]
  end

  def test_first_call_works_in_a_signal_handler
    assert_equal "", ruby(<<~RUBY)
      require "folkmoot"
      trap("TERM") { Folkmoot::Client.new(ARGV[0]).put("signal", "") && exit }
      Process.kill("TERM", $$) && sleep
    RUBY
  end

  def test_struct_ignores_unknown_items
    config = @client.config("c").tap { _1.publish({ "max" => "7", "unknown" => "1" }) }
    [nil, true].each { assert_equal [7], config.watch(Struct.new(:max, keyword_init: _1)).first.new.to_a }
  end

  def test_a_number_keeps_its_written_text_on_request
    config = @client.config("c").tap { _1.publish({ "_.yaml" => "{pin: 0123, max: 7}" }) }
    assert_equal({ pin: "0123", max: 7 }, config.typed(as_written: true, &:current))
  end

  def test_callbacks_that_raise_are_reported
    config = @client.config("c")
    assert_match(/never/, assert_raises(Folkmoot::Rejected) { config.typed(validate: proc { raise "never" }) }.message)
    assert_raises(Folkmoot::InvalidConfig) { config.typed(proc { exit }) }
    assert_output(nil, /health check failed.*broken/) do
      register(health: -> { raise "broken" }) { eventually { @client.registry("r").resolve("s") in [{ health: :down }] } }
    end
  end

  def test_r_16_reasons_reach_the_readers_of_a_service
    reasons = -> { @client.registry("r").resolve("s").map(&:reason) }
    assert_output(nil, /secret/) do
      register(health: -> { raise "secret" }) { assert_equal ["check raised RuntimeError"], reasons.call }
    end
    register(health: -> { [:down, "no database"] }) { assert_equal ["no database"], reasons.call }

    register do |registration|
      registration.health = :degraded, "slow disk"
      eventually { reasons.call == ["slow disk"] }
      registration.fail("out of memory")
      assert_empty reasons.call
    end
  end

  def test_errors_name_the_invalid_argument
    {
      /value/ => -> { @client.put("k", 1) }, /leas/ => -> { @client.put("k", "v", leas: 1) },
      /ttl/ => -> { @client.session(ttl: "5") }, /NaN/ => -> { @client.lease_grant(Float::NAN) },
      /prefix/ => -> { @client.delete(nil) }, /prev/ => -> { @client.watch("k", prev: "no") },
      /port/ => -> { register(port: 65_536) }, /takeover/ => -> { register(on_conflict: :replace) },
      /ca_file/ => -> { Folkmoot::Client.new(tls: { ca_file: "ca.pem" }) }, /UTF-8/ => -> { @client.leader("\xff") }
    }.each { |pattern, call| assert_match pattern, assert_raises(TypeError, ArgumentError, &call).message }
    @client.close
    assert_raises(Folkmoot::Closed) { @client.get("k") }
  end

  def test_administration_returns_records
    lease = @client.lease_grant(60)
    revision = @client.namespace("ä/").put("k", "\xff".b, lease: lease.id).header.revision
    assert_equal [["ä/k", "\xff".b]], @client.range("a"..).kvs.map { [_1.key, _1.value] }
    assert_equal ["ä/k"], @client.lease_ttl(lease.id, keys: true).keys
    assert_equal @client.cluster_id, @client.compact(revision, physical: true).cluster_id
    @client.members => [member]
    assert_equal member.id, @client.status(@endpoint).leader
    assert_equal [member], @client.member_update(member.id, member.peer_urls)
    assert_equal revision, @client.hash_kv(@endpoint).compact_revision
    assert_empty @client.alarm_disarm(Folkmoot::Alarm.new(member_id: member.id, kind: :no_space))
    refute_empty @client.snapshot(@endpoint).to_a.join
    @client.auth.role_add("rôle")
    @client.auth.role_grant("rôle", prefix: "a", access: :write)
    assert_equal [[:write, "a", "b"]], @client.auth.role_permissions("rôle").map(&:to_a)
    assert_equal ["rôle"], @client.auth.roles
  end

  def test_load_errors_identify_the_unusable_library
    Dir.mktmpdir do |folder|
      File.write("#{folder}/old.c", 'const char *folkmoot_version() { return "0.0.1"; }')
      system("cc -shared -fPIC -o old.so old.c", chdir: folder, exception: true)
      # Sets the machine in the ELF header to s390.
      File.binwrite("#{folder}/foreign.so", File.binread("#{folder}/old.so").tap { _1.setbyte(18, 22) })
      { old: /has version 0.0.1/, foreign: /foreign.so/, missing: /missing.so/ }.each do |name, pattern|
        output = ruby('require "folkmoot"', "FOLKMOOT_LIBRARY" => "#{folder}/#{name}.so")
        [pattern, /install the gem for/, /LoadError/].each { assert_match _1, output }
      end
    end
  end
end
