"""A job queue runs each job once, while the nodes without clients are killed with SIGKILL in turn.

Run by `cargo xtask clients queues [--jobs N]`; the argument is one of LIBRARIES. All clients use the first node.
A producer enqueues the ranges of numbers that it reads from its input. Workers append each job's number to a file.
"""

import contextlib
import os
import signal
import subprocess
import sys
import time
from collections import Counter
from pathlib import Path

import redis
from checks import attempt, check, finish
from failover import NODES, dev, eventually

JOBS = int(os.environ.get("ANNULUS_JOBS", 400))
KILLS = min(max(JOBS // 1000, 2), 40)
# A worker of RQ has one job at a time, which takes about 15 round trips.
WORKERS = 16 if sys.argv[1] == "rq" and JOBS > 10_000 else 2
# Each run appends a line of this length.
LINE_BYTES = 10
RUNS = Path(os.environ["ANNULUS_DIR"], "runs")
JAVASCRIPT = ["node", Path(sys.prefix, "../node/queue_bull.mjs")]
PYTHON = [sys.executable, "queue_python.py"]
# Each library's program, and whether a node has unfinished jobs of it.
LIBRARIES = {
    "bull": (JAVASCRIPT, lambda node: node.exists("bull:jobs:wait", "bull:jobs:active", "bull:jobs:failed")),
    "bullmq": (JAVASCRIPT, lambda node: node.zcard("bull:jobs:completed") != JOBS),
    "celery": (PYTHON, lambda node: node.exists("celery", "unacked", "unacked_index")),
    "consumer-group": (PYTHON, lambda node: node.xpending("jobs", "workers")["pending"] or node.xlen("jobs") != JOBS),
    "dramatiq": (PYTHON, lambda node: node.exists("dramatiq:default", "dramatiq:default.msgs")),
    "rq": (PYTHON, lambda node: node.exists("rq:queue:default", "rq:queue:default:intermediate", "rq:wip:default", "rq:failed:default")),
}


def runs():
    return RUNS.stat().st_size // LINE_BYTES


def await_runs(wanted):
    while (done := runs()) < wanted:
        assert eventually(lambda: runs() > done), f"no progress after {done} of {wanted} jobs"


def run_jobs(producer):
    """Each kill and each restart begins while its share of the jobs runs."""
    for step in range(2 * KILLS):
        first, end = (JOBS * bound // (2 * KILLS) for bound in (step, step + 1))
        print(first, end, file=producer.stdin, flush=True)
        await_runs(first + (end - first) // 10)
        fault, victim = "heal" if step % 2 else "kill", 1 + step // 2 % (len(NODES) - 1)
        check(dev(fault, victim).wait() == 0, f"{fault} {victim}")
        await_runs(end)
        print(f"{fault} {victim}: {runs()} jobs have run")


def main(library):
    program, has_unfinished = LIBRARIES[library]
    RUNS.touch()
    environment = os.environ | {"QUEUE_URL": "redis://%s:%d" % NODES[0], "QUEUE_RUNS": str(RUNS)}
    started, clients = time.monotonic(), []
    with contextlib.ExitStack() as cleanup:
        for role in ["produce"] + ["work"] * WORKERS:
            client = subprocess.Popen([*program, library, role], env=environment, stdin=subprocess.PIPE, text=True)
            clients.append(cleanup.enter_context(client))
            cleanup.callback(client.kill)
        attempt("the jobs", lambda: run_jobs(clients[0]))
        # The library would deliver an unacknowledged job again later.
        node = redis.Redis(*NODES[0])
        check(eventually(lambda: not has_unfinished(node)), "every job is acknowledged")
        check(all(client.poll() is None for client in clients), "no client has ended")
    counts = Counter(map(int, RUNS.read_text().split()))
    lost = [job for job in range(JOBS) if job not in counts]
    repeated = [job for job, count in counts.items() if count > 1]
    print(f"{JOBS} jobs and {KILLS} kills in {time.monotonic() - started:.0f} s: {len(lost)} lost, {len(repeated)} repeated")
    check(not lost, f"jobs were lost: {lost[:10]}")
    check(not repeated, f"jobs ran twice: {repeated[:10]}")


signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
attempt(sys.argv[1], lambda: main(sys.argv[1]))
finish()
