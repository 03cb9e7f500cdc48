"""Runs an application's smoke test against one node ($ANNULUS_PORT), or against three ($ANNULUS_PORTS) of which one dies.

The node $ANNULUS_MASTER dies, because a client in Sentinel mode uses that one. `failover.mjs`, `failover.rb` and
`failover.php` do the same in their languages.
"""

import os
import subprocess
import time

from checks import attempt, check

PORTS = os.environ.get("ANNULUS_PORTS") or os.environ["ANNULUS_PORT"]
NODES = [("127.0.0.1", int(port)) for port in PORTS.split(",")]
IS_CLUSTER = len(NODES) > 1
MASTER = os.environ.get("ANNULUS_MASTER")
PATIENCE_S = 60
# Requests that must succeed before the kill, and again after it.
STEPS = 100
# Requests that may fail because of one death.
ERRORS_MAX = 2


def dev(command, node):
    """Starts `annulus dev kill` or `annulus dev heal`."""
    words = [os.environ["ANNULUS_BINARY"], "dev", command, str(node), "--dir", os.environ["ANNULUS_DIR"]]
    return subprocess.Popen(words, stdout=subprocess.DEVNULL)


def eventually(condition):
    deadline = time.monotonic() + PATIENCE_S
    while not condition():
        if time.monotonic() > deadline:
            return False
        time.sleep(0.01)
    return True


def count_through_kill(count):
    numbers, errors, deadline = [], [], time.monotonic() + PATIENCE_S

    def count_until(is_done):
        while not is_done() and time.monotonic() < deadline:
            try:
                numbers.append(count())
            except Exception as error:
                errors.append(repr(error))

    count_until(lambda: len(numbers) >= STEPS)
    kill = dev("kill", MASTER)
    count_until(lambda: kill.poll() is not None)
    check(kill.wait() == 0, "the node is killed")
    wanted = len(numbers) + STEPS
    count_until(lambda: len(numbers) >= wanted)
    print(f"through the kill: {len(numbers)} requests counted, {len(errors)} errors {errors[:3]}")
    check(len(numbers) >= wanted and len(errors) <= ERRORS_MAX, "the application goes on")
    check(numbers == sorted(set(numbers)), "the counter only rises")
    # A failed request may have counted. The client may also repeat the one command whose connection broke.
    check(0 <= numbers[-1] - len(numbers) <= len(errors) + 1, f"the counter is {numbers[-1]}")


def run(parts, count):
    """Each part gets the name of the phase, for its keys. `count` is one request that returns 1, then 2, and so on."""

    def smoke(phase):
        print(f"phase: {phase}")
        for part in parts:
            attempt(part.__name__, lambda: part(phase))

    smoke("whole")
    if IS_CLUSTER:
        attempt("the kill", lambda: count_through_kill(count))
        smoke("killed")
        check(dev("heal", MASTER).wait() == 0, "the node comes back")
        smoke("healed")
