# frozen_string_literal: true

# A backend of the gateway, in Puma with two workers: `ruby backend.rb ENDPOINTS ID`.

require "folkmoot"
require "puma"
require "puma/configuration"

endpoints, id = ARGV
$stdout.sync = true
launcher = nil
configuration = Puma::Configuration.new do |puma|
  puma.bind "tcp://127.0.0.1:0"
  puma.workers 2
  puma.raise_exception_on_sigterm false
  puma.app { [200, {}, ["hello from #{id}, in Ruby\n"]] }
  # In an application, this hook is in config/puma.rb. It runs in the master process, after the port has opened.
  puma.before_fork do
    port = launcher.connected_ports.first
    registry = Folkmoot::Client.new(endpoints).registry("default")
    registry.register("greeter", host: "127.0.0.1", port:, id:, on_conflict: :takeover, drain: 2).drain_on_stop
    puts "registered #{id} at 127.0.0.1:#{port}"
  end
end
launcher = Puma::Launcher.new(configuration)
launcher.run
