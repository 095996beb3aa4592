# frozen_string_literal: true

# A replica of the job, in Ruby: replica.rb ENDPOINTS NAME.
#
# One replica is the leader and does the job: it writes the next report number at regular intervals. Each write is a
# transaction guarded by the leadership, so the store rejects it if another replica has become leader.

require "folkmoot"

ELECTION = "example/report/leader"
LAST = "example/report/last"

endpoints, name = ARGV
$stdout.sync = true

Folkmoot::Client.open(endpoints) do |client|
  loop do
    token = nil
    client.session(ttl: 5) do |session|
      puts "waiting #{name}"
      session.election(ELECTION).campaign(name) do |leadership|
        token = leadership.token.revision
        puts "leading token=#{token}"
        loop do
          number = client.get(LAST)&.value.to_i + 1
          leadership.txn.put(LAST, "#{number} #{name} #{token}").commit
          puts "report #{number} token=#{token}"
          sleep 0.2
        rescue Folkmoot::DeadlineExceeded
          # A call times out if the process is paused meanwhile. The loss of the leadership takes precedence.
          leadership.check
          raise
        end
      end
    end
  rescue Folkmoot::SessionLost, Folkmoot::NotLeader => e
    # Another replica may be the leader by now. Campaign again with a new session.
    puts "rejected token=#{token} #{e.message}"
  end
end
