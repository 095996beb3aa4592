# frozen_string_literal: true

module Folkmoot
  # Operations of a transaction. They take the arguments of {Client#range}, {Client#put} and {Client#delete}.
  module Op
    class << self
      # @param key [String, Range] one key, or a range such as <tt>"a"..."b"</tt> or <tt>"a"..</tt>
      # @param sort [Symbol] +:key+, +:version+, +:create+, +:mod+ or +:value+
      # @param serializable reads from one member without asking the leader; the result may be outdated
      def get(key = nil, prefix: nil, limit: 0, revision: 0, sort: nil, descending: false, serializable: false,
              keys_only: false, count_only: false, min_mod_revision: 0, max_mod_revision: 0, min_create_revision: 0,
              max_create_revision: 0)
        numbers = { limit:, revision:, min_mod_revision:, max_mod_revision:, min_create_revision:,
                    max_create_revision: }.each { |name, value| Arg.integer(value, name) }
        flags = Arg.flags(descending:, serializable:, keys_only:, count_only:)
        options = Raw::GetOptions.new(sort: sort && Arg.choice(sort, Raw::SortBy, :sort), **numbers, **flags)
        Raw::Op::GET.new(Raw::Get.new(keys: Arg.keys(key, prefix), options:))
      end

      # @param lease id of a lease to attach the key to; the key is deleted when the lease ends
      # @param prev also returns the previous value
      def put(key, value, lease: 0, prev: false, keep_value: false, keep_lease: false)
        options = Raw::PutOptions.new(lease: Arg.integer(lease, :lease), **Arg.flags(prev:, keep_value:, keep_lease:))
        Raw::Op::PUT.new(Raw::Put.new(key: Arg.bytes(key, :key), value: Arg.bytes(value, :value), options:))
      end

      def delete(key = nil, prefix: nil, prev: false)
        Raw::Op::DELETE.new(Raw::Delete.new(keys: Arg.keys(key, prefix), prev: Arg.flag(prev, :prev)))
      end
    end
  end

  # Conditions of a transaction: <tt>Compare.version("key", :>, 3)</tt>. For a range, or with <tt>prefix: true</tt>,
  # each key must satisfy the condition.
  module Compare
    RELATIONS = { "==": :equal, "!=": :not_equal, ">": :greater, "<": :less }.freeze
    private_constant :RELATIONS

    class << self
      %i[value version create_revision mod_revision lease].each do |field|
        define_method(field) do |key, relation, operand, prefix: false|
          operand = field == :value ? Arg.bytes(operand, field) : Arg.integer(operand, field)
          Raw::Compare.new(keys: Arg.flag(prefix, :prefix) ? Arg.keys(nil, key) : Arg.keys(key, nil),
                           relation: Arg.choice(RELATIONS.fetch(relation.to_s.to_sym, relation), Raw::Is, :relation),
                           operand: Raw::Operand.const_get(field.upcase).new(operand))
        end
      end

      def absent(key) = create_revision(key, :==, 0)

      def exists(key) = create_revision(key, :>, 0)
    end
  end

  # A transaction: runs one list of operations if all conditions hold, and another one otherwise.
  class Txn
    def initialize(handle)
      @handle = handle
      @parts = { compare: [], success: [], failure: [] }
    end

    # Adds conditions from {Compare}. All of them must hold.
    def when(*compares) = add(:compare, compares.map { Arg.of_type(_1, Raw::Compare, :condition) })

    # Adds operations from {Op}, or other transactions, that run if all conditions hold.
    def and_then(*ops) = add(:success, ops.map { operation(_1) })

    # Adds operations that run if a condition does not hold.
    def or_else(*ops) = add(:failure, ops.map { operation(_1) })

    def put(...) = and_then(Op.put(...))

    def delete(...) = and_then(Op.delete(...))

    # Runs the transaction. It applies at most once, and raises {Ambiguous} if the outcome stays unknown.
    def commit = Calls.await { @handle.commit(_1, Raw::Txn.new(**@parts)) }

    protected

    def nested
      return Raw::Op::TXN.new(Raw::Txn.new(**@parts)) unless @handle.is_a?(Native::NativeHeld)

      raise ArgumentError, "a fenced transaction cannot be nested, make it the outer one"
    end

    private

    def add(part, items) = tap { @parts[part] += items }

    def operation(given) = given.is_a?(Txn) ? given.nested : Arg.of_type(given, Raw::Op, :operation)
  end
end
