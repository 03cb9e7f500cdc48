<?php
// Counts checks, and runs a smoke test against one node, or against three of which one dies.
// `failover.py` explains the steps and limits.

$ports = explode(',', getenv('ANNULUS_PORTS') ?: getenv('ANNULUS_PORT'));
define('NODES', array_map(fn ($port) => ['host' => '127.0.0.1', 'port' => (int) $port], $ports));
define('IS_CLUSTER', count(NODES) > 1);
const PATIENCE_S = 60;
const STEPS = 100;
const ERRORS_MAX = 2;
$passed = $failed = 0;

function check(bool $condition, string $what): void
{
    $GLOBALS[$condition ? 'passed' : 'failed']++;
    if (!$condition) {
        echo "FAILED: $what\n";
    }
}

function attempt(string $what, callable $call): void
{
    try {
        $call();
    } catch (Throwable $error) {
        check(false, "$what ended by $error");
    }
}

// Prints the line that `cargo xtask clients` waits for, and ends the process.
function finish(): void
{
    global $passed, $failed;
    echo "$passed passed, $failed failed\n";
    exit($failed || !$passed ? 1 : 0);
}

function dev(string $command)
{
    return proc_open([getenv('ANNULUS_BINARY'), 'dev', $command, getenv('ANNULUS_MASTER'), '--dir', getenv('ANNULUS_DIR')], [], $pipes);
}

function eventually(callable $condition): bool
{
    $deadline = time() + PATIENCE_S;
    while (!($isMet = $condition()) && time() < $deadline) {
        usleep(10_000);
    }
    return $isMet;
}

function countThroughKill(callable $count): void
{
    [$numbers, $errors, $deadline] = [[], [], time() + PATIENCE_S];
    $countUntil = function (int $wanted) use ($count, $deadline, &$numbers, &$errors) {
        while (count($numbers) < $wanted && time() < $deadline) {
            try {
                // phpredis returns false for some errors.
                $numbers[] = $count() ?: throw new Exception('no number');
            } catch (Exception $error) {
                $errors[] = $error->getMessage();
            }
        }
    };
    $countUntil(STEPS);
    $kill = dev('kill');
    while (($status = proc_get_status($kill))['running'] && time() < $deadline) {
        $countUntil(count($numbers) + 1);
    }
    check($status['exitcode'] === 0, 'the node is killed');
    $countUntil($wanted = count($numbers) + STEPS);
    printf("through the kill: %d requests counted, %d errors %s\n", count($numbers), count($errors), json_encode(array_slice($errors, 0, 3)));
    check(count($numbers) >= $wanted && count($errors) <= ERRORS_MAX, 'the application goes on');
    $rising = array_unique($numbers);
    sort($rising);
    check($numbers === $rising, 'the counter only rises');
    check(end($numbers) - count($numbers) <= count($errors) + 1, 'the counter is ' . end($numbers));
}

function smoke(array $parts, string $phase): void
{
    echo "phase: $phase\n";
    foreach ($parts as $part) {
        attempt($part, fn () => $part($phase));
    }
}

function run(array $parts, callable $count): void
{
    smoke($parts, 'whole');
    if (IS_CLUSTER) {
        attempt('the kill', fn () => countThroughKill($count));
        smoke($parts, 'killed');
        check(proc_close(dev('heal')) === 0, 'the node comes back');
        smoke($parts, 'healed');
    }
}
