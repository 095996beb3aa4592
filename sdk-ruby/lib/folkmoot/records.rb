# frozen_string_literal: true

module Folkmoot
  def self.record(fields, &) = Struct.new(*fields, keyword_init: true, &)

  # A record that enumerates the list in one of its fields. A plain Struct would enumerate its fields.
  def self.collection(fields, of:)
    record(fields) do
      %i[each to_a select filter size].each { |name| define_method(name) { |&b| self[of].send(name, &b) } }
    end
  end
  private_class_method :record, :collection

  # The member that responded, and the revision of the store at that time.
  Header = record(%i[cluster_id member_id revision raft_term])
  # A stored key. Keys and values are UTF-8 strings if they are valid UTF-8, and binary strings otherwise.
  KeyValue = record(%i[key value create_revision mod_revision version lease])
  # +count+ ignores the limit, and +more+ is true if the limit left keys out.
  GetResponse = collection(%i[header kvs more count], of: :kvs)
  PutResponse = record(%i[header prev])
  DeleteResponse = record(%i[header deleted prev])
  # +succeeded+ is true if all conditions held.
  TxnResponse = record(%i[header succeeded responses])
  # +kind+ is +:put+ or +:delete+.
  Event = record(%i[kind kv prev])
  # All watched changes of one revision.
  WatchBatch = collection(%i[revision events], of: :events)
  Lease = record(%i[id ttl])
  LeaseTtl = record(%i[granted remaining keys])
  # Identifies one holder of a lock. A protected resource must reject a revision below the highest it has seen.
  FencingToken = record(%i[cluster_id revision key]) do
    include Comparable

    def <=>(other) = revision <=> (other.is_a?(FencingToken) ? other.revision : other)

    def to_i = revision

    def to_s = revision.to_s

    def to_json(*) = to_s

    # For Rails.
    def as_json(*) = revision
  end
  # The holder of a lock, or a waiter.
  Contender = record(%i[key owner lease revision])
  Leader = record(%i[key value token revision])
  # +kind+ is +:elected+ or +:updated+ with a +leader+, or +:vacant+ with a +revision+.
  LeaderEvent = record(%i[kind leader revision])
  # +health+ is +:starting+, +:up+, +:degraded+, +:draining+, +:down+ or +:maintenance+. +reason+ says why it is not
  # +:up+. +since_ms+ is its start in milliseconds since 1970, or 0 if it is unknown.
  Instance = record(%i[id service namespace host port ports weight health version zone attrs tags incarnation ttl
                       reason since_ms]) do
    # Returns "host:port", or the host alone if there is no port.
    def addr = port.zero? ? host : "#{host.include?(":") ? "[#{host}]" : host}:#{port}"
  end
  # +kind+ is +:snapshot+ with +instances+, +:delta+, +:stale+ if the store is unreachable, or +:fresh+ after that.
  ServiceEvent = record(%i[kind instances added updated removed revision resync])
  # +kind+ is +:reregistered+ with an +epoch+, or +:conflict+ if another process has taken the id.
  RegistrationEvent = record(%i[kind epoch])
  # +kind+ is +:changed+, +:rejected+ with an +error+, +:stale+ or +:fresh+.
  # +source+ is +:live+, +:disk_cache+ or +:fallback+.
  ConfigEvent = record(%i[kind old new changed_paths revision source error])
  ConfigItems = record(%i[items revision])
  # One numbered change of a configuration. +kind+ is one of +:publish+, +:rollback+, +:rollout+, +:promote+, +:abort+,
  # +:schema+, +:outside+. +state+ is +:pending+, +:stable+ or +:failed+.
  Release = record(%i[number kind target time_ms author stated_author message paths revision state rejected_by reason])
  # An item that differs between two releases. If only hidden parts differ, both texts are equal.
  ItemChange = record(%i[path before after])
  # The report of a reader. +state+ is one of +:current+, +:lagging+, +:rejected+, +:gone+.
  ReaderStatus = record(%i[id user process labels release state reason])
  # One change of a key.
  KeyVersion = record(%i[revision value lease time_ms user address])
  # One holder. +kind+ is "lock" (also for a leader), "read", "write", "semaphore", "job", "partition", "message" or
  # "barrier".
  LockStatus = record(%i[name holder since_ms waiters kind])
  # One run of a job. +state+ is +:running+, +:succeeded+, +:failed+ with an +error+, or +:interrupted+.
  JobRun = record(%i[tick_ms attempt runner state error started_ms ended_ms skipped])
  # All keys of a view at one revision. +stale+ is true while the store is unreachable.
  ViewSnapshot = record(%i[revision stale kvs])
  # The connections from one address with one user.
  ClientActivity = record(%i[address user calls received_bytes sent_bytes connections watches])
  # The requests to one prefix. A transaction counts for its first key.
  PrefixActivity = record(%i[prefix reads writes written_bytes])
  # The load on a member: up to 100 clients and prefixes, busiest first.
  Activity = record(%i[clients prefixes])
  Member = record(%i[id name peer_urls client_urls is_learner])
  MemberStatus = record(%i[header version db_size_bytes db_size_in_use_bytes leader raft_index raft_term
                           raft_applied_index errors is_learner])
  # +kind+ is +:no_space+ or +:corrupt+.
  Alarm = record(%i[member_id kind])
  HashKv = record(%i[header hash compact_revision])
  # +access+ is +:read+, +:write+ or +:read_write+.
  Permission = record(%i[access key range_end])

  # Converts generated values to the records above.
  module Records
    # Enum fields. The bindings return them as numbers, but the public API uses symbols.
    ENUMS = {
      Event => { kind: Raw::EventKind }, Instance => { health: Raw::Health }, ConfigEvent => { source: Raw::Source },
      Alarm => { kind: Raw::AlarmKind }, Permission => { access: Raw::Access },
      Release => { kind: Raw::ReleaseKind, state: Raw::ReleaseState }, ReaderStatus => { state: Raw::ReaderState },
      JobRun => { state: Raw::RunState }
    }.freeze
    # Maps each generated class to the public record of the same name.
    TYPES = Folkmoot.constants.filter_map do |name|
      scope = [Raw, Native].find { _1.const_defined?(name, false) }
      [scope.const_get(name), Folkmoot.const_get(name)] if scope
    end.to_h.freeze

    module_function

    def convert(value)
      case value
      when String then value.dup.force_encoding(Encoding::UTF_8).then { _1.valid_encoding? ? _1 : _1.b }
      when Array then value.map { convert(_1) }.freeze
      when Hash then value.transform_values { convert(_1) }.freeze
      when Time then value.to_f
      when Native::Reply then convert(field(value, :value))
      when Native::Failure then error(value)
      when Raw::OpResponse then convert(value[0])
      when Raw::SessionState then kind(value)
      when Raw::LeaderEvent then event(LeaderEvent, value, leader: convert(field(value, :values)&.first))
      when Raw::ServiceEvent then event(ServiceEvent, value)
      when Raw::RegistrationEvent then event(RegistrationEvent, value)
      else TYPES.key?(value.class) ? build(TYPES[value.class], value) : value
      end
    end

    def field(value, name) = (value.public_send(name) if value.respond_to?(name))

    def kind(variant) = variant.class.name.split("::").last.downcase.to_sym

    def event(type, variant, **given) = build(type, variant, kind: kind(variant), **given)

    def build(type, value, **given)
      fields = type.members.to_h do |name|
        enum = ENUMS.dig(type, name)
        content = field(value, name)
        [name, enum ? enum.constants.find { enum.const_get(_1) == content }&.downcase : convert(content)]
      end
      type.new(**fields, **given).freeze
    end

    def error(failure)
      details = %i[retryable maybe_applied endpoint revision].to_h { [_1, failure.public_send(_1)] }
      Folkmoot.const_get(failure.code.split("_").map(&:capitalize).join).new(failure.text, **details)
    end
  end
  private_constant :Records
end
