"""Counters and locks stay exact while the nodes of $ANNULUS_PORTS are killed with SIGKILL and started again.

Run by `cargo xtask clients counters locks`; the argument is one of these two names. $ANNULUS_ROUNDS sets another size.
No client repeats a command by itself. So each command has one outcome:

    acknowledged    carried out once
    refused, busy   not carried out
    in doubt        the node said INDOUBT: carried out once, or not at all
    broken          the connection broke before the reply: carried out once, or not at all
"""

import os
import random
import sys
import threading
import time
import uuid
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import redis
from checks import attempt, check, finish
from failover import NODES, PATIENCE_S, dev, eventually
from redis.backoff import NoBackoff
from redis.exceptions import BusyLoadingError, ClusterDownError, LockNotOwnedError, TryAgainError
from redis.retry import Retry

CLIENTS = 8
OUTAGES = 20
# In every fourth outage two nodes die, so that some keys have no majority.
DOUBLE_EVERY = 4
KEYS = 100
PIPELINE = 25
LOCKS = 3
UNKNOWN = ("in doubt", "broken")
OPTIONS = {"retry": Retry(NoBackoff(), 0), "socket_timeout": PATIENCE_S}


def outcome_of(error):
    if isinstance(error, (BusyLoadingError, ClusterDownError, TryAgainError)) or str(error).startswith("NOQUORUM"):
        return "refused"
    if str(error).startswith("BUSY"):
        return "busy"
    if str(error).startswith("INDOUBT"):
        return "in doubt"
    if isinstance(error, redis.ConnectionError):
        return "broken"
    raise error


class Campaign:
    """Clients work until `size` steps are acknowledged. Their progress, not the time, decides when a node dies."""

    def __init__(self, size):
        self.size = int(os.environ.get("ANNULUS_ROUNDS", size))
        self.nodes = [redis.Redis(host, port, **OPTIONS) for host, port in NODES]
        self.mutex = threading.Lock()
        self.outcomes, self.kills = Counter(), 0
        self.is_over = False

    def note(self, outcome):
        with self.mutex:
            self.outcomes[outcome] += 1

    def work(self):
        try:
            while not self.is_over:
                self.step()
        finally:
            self.is_over = True

    def advance(self, steps):
        """Waits for so many more acknowledged steps."""
        wanted = self.outcomes["acknowledged"] + steps
        while (done := self.outcomes["acknowledged"]) < wanted and not self.is_over:
            assert eventually(lambda: self.is_over or self.outcomes["acknowledged"] > done), f"no progress: {self.outcomes}"

    def hurt(self):
        for outage in range(1, OUTAGES + 1):
            share = max(2, (self.size - self.outcomes["acknowledged"]) // (OUTAGES + 2 - outage))
            self.advance(random.randint(share // 2, share))
            if self.is_over:
                return
            victims = random.sample(range(len(NODES)), 1 if outage % DOUBLE_EVERY else 2)
            for victim in victims:
                assert dev("kill", victim).wait() == 0
                self.kills += 1
            for victim in victims:
                # Progress is promised only while at most one node is dead.
                if victim == victims[-1]:
                    self.advance(random.randint(0, share // 2))
                assert dev("heal", victim).wait() == 0
            print(f"killed and restarted {victims}: {dict(self.outcomes)}")
        self.advance(self.size - self.outcomes["acknowledged"])

    def run(self):
        started = time.monotonic()
        with ThreadPoolExecutor(CLIENTS) as pool:
            clients = [pool.submit(self.work) for _ in range(CLIENTS)]
            try:
                self.hurt()
            finally:
                self.is_over = True
        for client in clients:
            client.result()
        print(f"{self.kills} kills in {time.monotonic() - started:.0f} s: {dict(self.outcomes)}")
        check(self.kills == OUTAGES + OUTAGES // DOUBLE_EVERY, f"{self.kills} kills")
        check(self.outcomes["acknowledged"] >= self.size, "all steps were acknowledged")
        check(self.outcomes["broken"] > 0, "the clients noticed the kills")
        check(self.outcomes["busy"] == 0, "so few clients are never told BUSY")
        self.judge()

    def insist(self, call):
        """Repeats a call that may be carried out twice, at any node, until it is answered."""
        deadline = time.monotonic() + PATIENCE_S
        while time.monotonic() < deadline:
            try:
                return call(random.choice(self.nodes))
            except redis.RedisError as error:
                self.note(outcome_of(error))
        raise TimeoutError("no node answers")


class Counters(Campaign):
    """Pipelines of INCR on random keys, each pipeline at a random node."""

    def __init__(self):
        super().__init__(1_000_000)
        self.numbers = {f"counter:{n}": [] for n in range(KEYS)}
        self.highest, self.unknown = Counter(), Counter()
        self.stale = []

    def step(self):
        pool = random.choice(self.nodes).connection_pool
        try:
            connection = pool.get_connection()
        except redis.ConnectionError:
            return
        keys = random.choices(list(self.numbers), k=PIPELINE)
        floors = [self.highest[key] for key in keys]
        replies = self.increment(connection, keys)
        pool.release(connection)
        with self.mutex:
            for key, floor, reply in zip(keys, floors, replies, strict=True):
                outcome = "acknowledged" if isinstance(reply, int) else outcome_of(reply)
                self.outcomes[outcome] += 1
                if outcome == "acknowledged":
                    self.numbers[key].append(reply)
                    self.highest[key] = max(self.highest[key], reply)
                    if reply <= floor:
                        self.stale.append((key, floor, reply))
                elif outcome in UNKNOWN:
                    self.unknown[key] += 1

    @staticmethod
    def increment(connection, keys):
        """A number or an error for each key. redis-py's pipeline would drop the replies that came before a break."""
        replies = []
        try:
            connection.send_packed_command(connection.pack_commands([("INCR", key) for key in keys]))
            for _ in keys:
                try:
                    replies.append(connection.read_response())
                except redis.ResponseError as error:
                    replies.append(error)
        except redis.ConnectionError:
            connection.disconnect()
        return replies + [redis.ConnectionError()] * (len(keys) - len(replies))

    def judge(self):
        check(not self.stale, f"{len(self.stale)} numbers are not above one that was answered earlier: {self.stale[:5]}")
        total = 0
        for key, numbers in self.numbers.items():
            value = self.insist(lambda node: node.incrby(key, 0))
            total += value
            twice = [number for number, times in Counter(numbers).items() if times > 1]
            check(not twice, f"{key}: answered twice: {twice[:5]}")
            least, most = max(len(numbers), self.highest[key]), len(numbers) + self.unknown[key]
            check(least <= value <= most, f"{key} is {value}, not from {least} to {most}")
        acknowledged = self.outcomes["acknowledged"]
        print(f"sum {total} = {acknowledged} acknowledged + {total - acknowledged} of {self.unknown.total()} in doubt or broken")


class Locks(Campaign):
    """redis-py's Lock, taken at one random node and released at another.

    The locks have no expiry, so a slow holder is no excuse for a second one. This process knows the holders.
    """

    def __init__(self):
        super().__init__(10_000)
        self.holders = {f"lock:{n}": set() for n in range(LOCKS)}
        # Tokens whose clients hold no lock, though a command with an unknown outcome may still put or leave them there.
        self.abandoned = set()

    def step(self):
        name, token = random.choice(list(self.holders)), uuid.uuid4().hex.encode()
        try:
            is_mine = random.choice(self.nodes).lock(name).acquire(blocking=False, token=token)
        except redis.RedisError as error:
            self.note(outcome_of(error))
            if outcome_of(error) in UNKNOWN:
                self.abandoned.add(token)
            return
        if is_mine:
            self.hold(name, token)
            return
        self.note("taken already")
        if (found := self.insist(lambda node: node.get(name))) in self.abandoned:
            self.insist(lambda node: self.release(node, name, found))

    def hold(self, name, token):
        with self.mutex:
            self.holders[name].add(token)
            self.outcomes["two holders"] += len(self.holders[name]) > 1
        if self.insist(lambda node: node.get(name)) != token:
            self.note("lost")
        with self.mutex:
            self.holders[name].remove(token)
        try:
            if not self.release(random.choice(self.nodes), name, token):
                self.note("lost")
        except redis.RedisError as error:
            self.note(outcome_of(error))
            self.abandoned.add(token)
        self.note("acknowledged")

    @staticmethod
    def release(node, name, token):
        try:
            node.lock(name).do_release(token)
        except LockNotOwnedError:
            return False
        return True

    def judge(self):
        check(self.outcomes["two holders"] == 0, "a lock never has two holders")
        check(self.outcomes["lost"] == 0, "a holder finds its token until it releases the lock")
        check(self.outcomes["taken already"] > self.size // 10, "the clients competed")


attempt(sys.argv[1], {"counters": Counters, "locks": Locks}[sys.argv[1]]().run)
finish()
