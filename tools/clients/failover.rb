# Counts checks, and runs a smoke test against one node, or against three of which one dies.
# `failover.py` explains the steps and limits.

NODES = (ENV["ANNULUS_PORTS"] || ENV.fetch("ANNULUS_PORT")).split(",").map { |port| { host: "127.0.0.1", port: port.to_i } }
IS_CLUSTER = NODES.size > 1
PATIENCE_S = 60
STEPS = 100
ERRORS_MAX = 2
COUNTS = Hash.new(0)
$stdout.sync = true

def check(condition, what)
  COUNTS[condition ? :passed : :failed] += 1
  puts "FAILED: #{what}" unless condition
end

def attempt(what)
  yield
rescue StandardError => error
  check(false, "#{what} ended by #{error.full_message}")
end

# Prints the line that `cargo xtask clients` waits for, and ends the process.
def finish
  puts "#{COUNTS[:passed]} passed, #{COUNTS[:failed]} failed"
  exit(COUNTS[:failed].zero? && COUNTS[:passed].positive?)
end

def now = Process.clock_gettime(Process::CLOCK_MONOTONIC)

def dev(command) = system(ENV.fetch("ANNULUS_BINARY"), "dev", command, ENV.fetch("ANNULUS_MASTER"), "--dir", ENV.fetch("ANNULUS_DIR"))

def eventually
  deadline = now + PATIENCE_S
  sleep 0.01 until (is_met = yield) || now > deadline
  is_met
end

def count_through_kill(count)
  numbers, errors, deadline = [], [], now + PATIENCE_S
  count_until = lambda do |&is_done|
    numbers << count.call until is_done.call || now > deadline
  rescue StandardError => error
    errors << error
    retry
  end
  count_until.call { numbers.size >= STEPS }
  kill = Thread.new { dev("kill") }
  count_until.call { !kill.alive? }
  check(kill.value, "the node is killed")
  wanted = numbers.size + STEPS
  count_until.call { numbers.size >= wanted }
  puts "through the kill: #{numbers.size} requests counted, #{errors.size} errors #{errors.first(3)}"
  check(numbers.size >= wanted && errors.size <= ERRORS_MAX, "the application goes on")
  check(numbers == numbers.uniq.sort, "the counter only rises")
  check((numbers.last - numbers.size).between?(0, errors.size + 1), "the counter is #{numbers.last}")
end

def smoke(parts, phase)
  puts "phase: #{phase}"
  parts.each { |part| attempt(part) { send(part, phase) } }
end

def run(parts, &count)
  smoke(parts, "whole")
  return unless IS_CLUSTER

  attempt("the kill") { count_through_kill(count) }
  smoke(parts, "killed")
  check(dev("heal"), "the node comes back")
  smoke(parts, "healed")
end
