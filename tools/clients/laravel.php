<?php
// Laravel's cache, locks and rate limiter, unmodified.
//
// Run by `cargo xtask clients frameworks`. The argument names the driver. With three nodes `phpredis` is in cluster mode
// and `predis` in Sentinel mode. The settings are those of `src/manual/clients.md`.

use Illuminate\Cache\RateLimiter;
use Illuminate\Cache\RedisStore;
use Illuminate\Cache\Repository;
use Illuminate\Container\Container;
use Illuminate\Redis\RedisManager;

error_reporting(E_ALL & ~E_DEPRECATED);
require 'Illuminate/autoload.php';
require 'Predis/autoload.php';
require __DIR__ . '/failover.php';

define('DRIVER', $argv[1]);

// With `'replication' => 'sentinel'` Predis reads at a replica, and fails because every node's ROLE is master.
class MasterOnly extends Predis\Replication\ReplicationStrategy
{
    public function isReadOperation($command) { return false; }

    public static function connect($nodes, $options)
    {
        return new Predis\Connection\Aggregate\SentinelReplication('mymaster', $nodes, $options->connections, new self());
    }
}

// The part `redis` of config/database.php.
function settings(): array
{
    return match (true) {
        !IS_CLUSTER => ['cache' => NODES[0] + ['database' => 1]],
        DRIVER === 'phpredis' => ['clusters' => ['cache' => NODES], 'options' => ['cluster' => 'redis']],
        DRIVER === 'predis' => ['cache' => [...NODES, 'options' => ['aggregate' => 'MasterOnly::connect']]],
    };
}

// The cache of a new request. PHP opens new connections for each request.
function newCache(): Repository
{
    return new Repository(new RedisStore(new RedisManager(new Container(), DRIVER, settings()), 'laravel', 'cache'));
}

function values(string $phase): void
{
    [$cache, $key] = [newCache(), "$phase:value"];
    check($cache->get($key) === null, 'a request begins with a read');
    check($cache->put($key, ['a' => 1], 100) && $cache->get($key) === ['a' => 1], 'put and get');
    check($cache->pull($key) === ['a' => 1] && $cache->missing($key), 'pull');
    check($cache->add($key, 'a', 100) && !$cache->add($key, 'b', 100), 'add');
    check($cache->remember($key, 100, fn () => 'c') === 'a', 'remember');
    check($cache->forever($key, 5) && $cache->increment($key, 3) === 8 && $cache->decrement($key) === 7, 'increment');
    check($cache->forget($key) && !$cache->forget($key), 'forget');
}

function manyValues(string $phase): void
{
    $cache = newCache();
    $many = array_combine(array_map(fn ($letter) => "$phase:many:$letter", range('a', 't')), range('a', 't'));
    check($cache->putMany($many, 100), 'putMany');
    check($cache->many([...array_keys($many), 'missing']) === $many + ['missing' => null], 'many');
}

function locks(string $phase): void
{
    $name = "$phase:lock";
    [$lock, $rival] = [newCache()->lock($name, 100), newCache()->lock($name, 100)];
    check($lock->get() && !$rival->get(), 'a lock has one holder');
    check(!$rival->release() && !$rival->get(), 'a rival cannot release a lock');
    check(newCache()->restoreLock($name, $lock->owner())->release() && $rival->get(), 'another request releases for the owner');
    $lock->forceRelease();
    check(newCache()->lock($name, 1)->get(), 'forceRelease');
    check($rival->block(PATIENCE_S, fn () => 'done') === 'done', 'block waits until the lock expires');
    check(newCache()->lock('kept')->get() === ($phase === 'whole'), 'the first lock is still held');
}

function limits(string $phase): void
{
    [$limiter, $user] = [new RateLimiter(newCache()), "$phase:user"];
    $passed = array_map(fn () => $limiter->attempt($user, 3, fn () => true, 3600), range(1, 4));
    check($passed === [true, true, true, false], 'the fourth attempt is refused');
    check($limiter->remaining($user, 3) === 0 && $limiter->availableIn($user) > 3500, 'remaining and availableIn');
    $limiter->clear($user);
    check($limiter->hit($user, 1) === 1, 'clear');
    check(eventually(fn () => !$limiter->tooManyAttempts($user, 1)), 'a window ends');
}

run(['values', 'manyValues', 'locks', 'limits'], fn () => (new RateLimiter(newCache()))->hit('requests', 3600));
attempt('flush', fn () => check(newCache()->flush() && newCache()->lock('kept')->get(), 'flush'));
finish();
