# frozen_string_literal: true

require "ffi"

module Folkmoot
  # Works around a segfault at exit, which Ruby 3.3 has fixed (https://bugs.ruby-lang.org/issues/19580).
  #
  # The ffi gem saves each thread's +errno+ under a pthread key whose destructor calls +ruby_xfree+. Ruby keeps the
  # native thread of a finished Thread for three seconds, so that destructor can run after the VM has been destroyed.
  # We replace it with +free+, which doesn't need the VM.
  module ErrnoDestructor
    extend FFI::Library

    # The number of keys that every C library supports.
    KEY_COUNT = 128
    # An arbitrary +errno+ that identifies the gem's key.
    MARKER = 0x466f6c6b

    ffi_lib FFI::CURRENT_PROCESS
    attach_function :pthread_getspecific, %i[uint], :pointer
    attach_function :pthread_key_create, %i[pointer pointer], :int
    attach_function :pthread_key_delete, %i[uint], :int
    attach_function :write, %i[int pointer size_t], :ssize_t
    FREE = ffi_libraries.first.find_function("free")

    def self.replace
      key = IO.pipe { |reader, writer| KEY_COUNT.times.find { holds_errno?(_1, reader, writer) } }
      return unless key

      # A key's destructor can't be changed, so delete the key, and create keys until its number comes up again.
      pthread_key_delete(key)
      created = []
      created << create_key until created.last == key
      (created - [key]).each { pthread_key_delete(_1) }
    end

    def self.holds_errno?(key, reader, writer)
      # The gem saves +errno+ after each call, including this one.
      FFI.errno = MARKER
      value = pthread_getspecific(key)

      # Another library's value may not be a valid address. Unlike a direct read, +write+ then fails without crashing.
      expected = [MARKER].pack("i")
      write(writer.fileno, value, expected.size) == expected.size && reader.read(expected.size) == expected
    end

    def self.create_key
      key = FFI::MemoryPointer.new(:uint)
      status = pthread_key_create(key, FREE)
      raise LoadError, "cannot restore the ffi gem's pthread key, use Ruby 3.3 or later: errno=#{status}" if status != 0

      key.read_uint
    end

    replace
  end
  private_constant :ErrnoDestructor
end
