# frozen_string_literal: true

module Folkmoot
  Native = FolkmootCalls
  Raw = FolkmootRecords

  # Validates arguments and converts them for the generated bindings. Unlike the bindings' own errors, these errors name
  # the argument.
  module Arg
    INT64 = (-2**63...2**63).freeze

    module_function

    def of_type(value, type, name)
      value.is_a?(type) ? value : raise(TypeError, "#{name} must be of class #{type}, not #{value.class}")
    end

    def bytes(value, name) = of_type(value, String, name).b

    def text(value, name)
      text = value.is_a?(Symbol) ? value.name : of_type(value, String, name)
      is_unmarked = [Encoding::BINARY, Encoding::US_ASCII].include?(text.encoding)
      text = is_unmarked ? text.dup.force_encoding(Encoding::UTF_8) : text.encode(Encoding::UTF_8)
      text.valid_encoding? ? text : raise(ArgumentError, "#{name} must be valid UTF-8")
    end

    def texts(values, name) = Array(values).map { text(_1, name) }

    def path(value, name) = text(value.respond_to?(:to_path) ? value.to_path : value, name)

    def integer(value, name, range = INT64)
      return value if range.cover?(of_type(value, Integer, name))

      raise ArgumentError, "#{name} must be in #{range}, not #{value}"
    end

    def count(value, name) = integer(value, name, 0...2**32)

    def member(id) = integer(id, :id, 0...2**64)

    def flag(value, name)
      [true, false].include?(value) ? value : raise(TypeError, "#{name} must be true or false, not #{value.class}")
    end

    # The generated bindings represent a duration as a +Time+: its offset from the Unix epoch.
    def seconds(value, name)
      seconds = of_type(value, Numeric, name).to_f
      return Time.at(seconds) if (0..1e10).cover?(seconds)

      raise ArgumentError, "#{name} must be from 0 to 1e10 seconds, not #{value}"
    end

    def choice(value, enum, name)
      constant = enum.constants.find { _1.name.casecmp?(value.to_s) }
      return enum.const_get(constant) if constant

      raise ArgumentError, "#{name} must be one of #{enum.constants.map(&:downcase).sort}, not #{value.inspect}"
    end

    def health(value, name) = choice({ true => :up, false => :down }.fetch(value, value), Raw::Health, name)

    def callable(value, name)
      value.respond_to?(:call) ? value : raise(TypeError, "#{name} must respond to call, not be a #{value.class}")
    end

    def block(block) = block || raise(ArgumentError, "a block is required")

    def optional(kind, value, name) = value.nil? ? nil : send(kind, value, name)

    def flags(**flags) = flags.each { |name, value| flag(value, name) }

    def times(**times) = times.to_h { |name, value| [name, optional(:seconds, value, name)] }

    # Converts a hash with string or symbol keys. The block converts the values.
    def table(hash, name)
      table = of_type(hash, Hash, name).to_h { |key, value| [text(key, "key of #{name}"), yield(value)] }
      table.size == hash.size ? table : raise(ArgumentError, "#{name} has a key both as a string and as a symbol")
    end

    # Converts one key, a range such as <tt>"a"..."b"</tt>, or a prefix.
    def keys(key, prefix)
      raise ArgumentError, "give either a key or prefix:" if key.nil? == prefix.nil?
      return Native.keys_with_prefix(bytes(prefix, :prefix)) if key.nil?
      return Raw::Keys.new(key: bytes(key, :key), _end: "") unless key.is_a?(Range)
      return Native.keys_from(bytes(key.begin, :key)) if key.end.nil?
      raise ArgumentError, "a range of keys must exclude its end, use three dots" unless key.exclude_end?

      Raw::Keys.new(key: bytes(key.begin, :key), _end: bytes(key.end, :key))
    end
  end
  private_constant :Native, :Raw, :Arg
end
