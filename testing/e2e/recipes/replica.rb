# frozen_string_literal: true

# As replica.py, in Ruby.

require "folkmoot"

endpoints, recipe, name = ARGV
$stdout.sync = true
write = ->(held, key) { held.txn.put("test/work/#{key}", "#{held.token.revision} #{name}").commit }

begin
  Folkmoot::Client.open(endpoints, request_timeout: 60) do |client|
    if recipe == "job"
      client.every("test/job", "100ms", missed: :all, repeat: true, ttl: 5) do |tick|
        puts "running"
        sleep 0.03
        write.call(tick, tick.time_ms)
      end
    else
      client.shards("test/shards", 256, ttl: 5) do |partition|
        loop do
          write.call(partition, partition.index)
          sleep 2
        end
      end
    end
  end
rescue SignalException
  exit
end
