# Rails' RedisCacheStore and rack-attack over redis-rb, all unmodified. With three nodes redis-rb is in Sentinel mode.
#
# Run by `cargo xtask clients frameworks`. The settings are those of `src/manual/clients.md`.

require "logger"
require "active_support/all"
require "rack"
require "rack/attack"
require_relative "failover"

ADDRESS = IS_CLUSTER ? { url: "redis://mymaster/1", sentinels: NODES } : { url: "redis://127.0.0.1:#{NODES[0][:port]}/1" }
# Without this handler the store hides a failure as a cache miss.
RAISE = ->(exception:, **) { raise exception }
CACHE = ActiveSupport::Cache.lookup_store(:redis_cache_store, **ADDRESS, reconnect_attempts: 1, read_timeout: 10, pool_size: 8, error_handler: RAISE)

# rack-attack's windows begin at multiples of the period. This period puts the whole test into one window.
PERIOD = Time.now.to_i + 3600
Rack::Attack.cache.store = CACHE
Rack::Attack.throttle("pages", limit: 20, period: PERIOD) { |request| request.params["user"] }
Rack::Attack.blocklist("probes") do |request|
  Rack::Attack::Fail2Ban.filter(request.params["user"], maxretry: 2, findtime: PERIOD, bantime: 3600) { request.path == "/secret" }
end
SITE = Rack::MockRequest.new(Rack::Attack.new(->(_) { [200, {}, ["hello"]] }))

def status(user, path = "/") = SITE.get("#{path}?user=#{user}").status

def in_threads(times_each, &call) = Array.new(8) { Thread.new { Array.new(times_each, &call) } }.flat_map(&:value)

def connection(phase)
  port = CACHE.redis.with { |redis| redis.ping && redis.connection[:port].to_i }
  check((port == NODES[ENV["ANNULUS_MASTER"].to_i][:port]) == (phase == "whole"), "redis-rb uses port #{port}") unless phase == "healed"
end

def values(phase)
  key = "#{phase}:value"
  check(CACHE.write(key, { a: [1, 2] }) && CACHE.read(key) == { a: [1, 2] }, "write and read")
  check(CACHE.exist?(key) && CACHE.delete(key) && !CACHE.exist?(key), "delete")
  check(%w[a b].map { |value| CACHE.fetch(key, expires_in: 100) { value } } == %w[a a], "fetch")
  check(in_threads(1) { CACHE.write("#{phase}:once", 1, unless_exist: true) }.one?, "unless_exist succeeds in one thread")
  CACHE.write(key, "short", raw: true, expires_in: 0.1)
  check(eventually { CACHE.read(key, raw: true).nil? }, "a value expires")
end

def many_values(phase)
  many = (1..20).to_h { |n| ["#{phase}:many:#{n}", n] }
  CACHE.write_multi(many)
  check(CACHE.read_multi(*many.keys, "missing") == many, "write_multi and read_multi")
  check(CACHE.delete_multi(many.keys.first(5)) == 5, "delete_multi")
  check(CACHE.fetch_multi(*many.keys) { 0 }.values == [0] * 5 + many.values.drop(5), "fetch_multi")
  CACHE.delete_matched("#{phase}:many:*")
  check(CACHE.read_multi(*many.keys).empty?, "delete_matched")
end

def counters(phase)
  key = "#{phase}:counter"
  check(in_threads(50) { CACHE.increment(key, 1, expires_in: 100) }.sort == (1..400).to_a, "increment gives each number once")
  check(CACHE.decrement(key, 100) == 300, "decrement")
  check(CACHE.redis.with { |redis| redis.ttl(key) }.between?(1, 100), "the counter has an expiry")
end

def throttles(phase)
  # rack-attack begins a counter with GET and SET, which is not exact between threads on Redis either.
  check(status(phase) == 200, "the first request passes")
  statuses = in_threads(10) { status(phase) }.tally
  check(statuses == { 200 => 19, 429 => 61 }, "19 of 80 further requests pass: #{statuses}")
  check(status("whole") == 429, "the first user is still refused")
end

def bans(phase)
  user = "#{phase}-prober"
  check(%w[/secret / /secret /].map { |path| status(user, path) } == [403, 200, 403, 403], "Fail2Ban bans at the second try")
  Rack::Attack::Fail2Ban.reset(user, findtime: PERIOD)
  check(status(user) == 200, "a ban is lifted")
end

run(%i[connection values many_values counters throttles bans]) { CACHE.increment("requests") }
CACHE.clear
check(status("whole") == 200, "clear")
finish
