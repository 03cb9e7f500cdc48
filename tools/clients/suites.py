"""Runs a library's own test suite, from the source distribution of the version that is installed.

Run by `cargo xtask clients suites`. The first argument is one of SUITES; further ones go to pytest.
The file `suites/NAME.txt` lists the tests that are left out or must fail, in paragraphs like this one:

    fails: The reason, which names the page of the manual that documents the difference.
        tests/test_commands.py::TestRedisCommands::test_bgsave

A paragraph begins with one of KINDS. A name covers all parameters of its test, and `*` stands for any text.
To check a list against Redis, start one, and set $ANNULUS_PORT to its port and $SUITE_BASELINE to 1.

Invariant: a listed failure that passes, and a name that matches no test, each count as a failed check.
"""

import contextlib
import importlib.metadata
import multiprocessing
import os
import re
import signal
import subprocess
import sys
import tempfile
from collections import Counter
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from unittest import mock

import pytest
from checks import check, finish
from redis.client import PubSub


@dataclass(frozen=True)
class Suite:
    package: str
    # For pytest.
    arguments: list[str]


# The markers of redis-py's tests that need a module, a replica, TLS or other servers.
OTHER_SERVERS = "redismod or onlycluster or replica or ssl or cp_integration or multidb_integration"
SUITES = {
    "redis-py": Suite("redis", [".", "--redis-mod-url=redis://localhost:6379", "-m", f"not ({OTHER_SERVERS})"]),
    "rq": Suite("rq", ["tests"]),
    "kombu": Suite("kombu", ["t/integration/test_redis.py", "t/integration/test_redis_brpop_qos.py"]),
}
# Many tests sleep for a fixed time, which a busy machine can miss. So many may need a second or third run.
REPEATED_MAX = 5
LISTS = Path(__file__).resolve().parent / "suites"
IS_BASELINE = "SUITE_BASELINE" in os.environ
IS_CLUSTER = "ANNULUS_PORTS" in os.environ
PORT = os.environ["ANNULUS_PORTS" if IS_CLUSTER else "ANNULUS_PORT"].split(",")[0]
# What each kind of paragraph means in this run.
KINDS = {
    "skip": "skip",
    "fails": "pass" if IS_BASELINE else "fail",
    "fails in a cluster": "fail" if IS_CLUSTER else "pass",
}


@dataclass
class Entry:
    """One name in a list."""

    name: str
    expectation: str
    is_used: bool = False

    def covers(self, test: str) -> bool:
        pattern = re.escape(self.name).replace(r"\*", ".*")
        is_covered = re.fullmatch(pattern + r"(\[.*|::.*)?", test) is not None
        self.is_used |= is_covered
        return is_covered


def read_list(path: Path) -> list[Entry]:
    entries, expectation = [], None
    for line in path.read_text().splitlines():
        if line.startswith("    "):
            assert expectation, f"{path.name}: {line.strip()} has no reason"
            entries.append(Entry(line.strip(), expectation))
        elif not line:
            expectation = None
        elif expectation is None and not line.startswith("#"):
            expectation = KINDS[line.partition(":")[0]]
    return entries


class RedisPySetup:
    """A plugin of pytest that adapts the setup of redis-py's tests. No test is changed."""

    @pytest.hookimpl(tryfirst=True)
    def pytest_sessionstart(self) -> None:
        # The suite chooses its tests and its client by INFO. Every server gets those of a standalone Redis 7.4.
        conftest: Any = sys.modules["tests.conftest"]
        get_info = conftest._get_info
        conftest._get_info = lambda url: get_info(url) | {"redis_version": "7.4.0", "cluster_enabled": 0}
        # The tests of passwords share their files with those of Azure's identity provider, which are left out.
        sys.modules["tests.entraid_utils"] = mock.Mock()
        # The suite traces every allocation, which only costs time here.
        mock.patch("tracemalloc.start").start()


class RqSetup:
    """A plugin of pytest that shortens a race in RQ, which occurs with Redis too. No test is changed."""

    def pytest_sessionstart(self) -> None:
        # A worker's listening thread may miss its stop, and then sleeps for a minute. The keys of the test expire meanwhile.
        run_in_thread = PubSub.run_in_thread

        def with_short_sleep(pubsub: PubSub, sleep_time: float = 0, **options: Any) -> Any:
            return run_in_thread(pubsub, min(sleep_time, 1), **options)

        mock.patch.object(PubSub, "run_in_thread", with_short_sleep).start()


class Judge:
    """A plugin of pytest that leaves out the listed tests, and compares the others' outcomes with the list."""

    def __init__(self, entries: list[Entry]) -> None:
        self.entries = entries
        self.outcomes: dict[str, str] = {}
        self.repeated: set[str] = set()

    def expectations(self, test: str) -> set[str]:
        return {entry.expectation for entry in self.entries if entry.covers(test)}

    def pytest_ignore_collect(self, collection_path: Path) -> bool | None:
        # A file that is left out may import packages that are not installed.
        return True if "skip" in self.expectations(os.path.relpath(collection_path)) else None

    @pytest.hookimpl(tryfirst=True)
    def pytest_collection_modifyitems(self, items: list[pytest.Item]) -> None:
        items[:] = [item for item in items if "skip" not in self.expectations(item.nodeid)]
        for item in items:
            if "fail" in self.expectations(item.nodeid):
                item.add_marker(pytest.mark.xfail(strict=False))

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if str(report.outcome) == "rerun":
            print(f"\nRETRY {report.nodeid}:\n{report.longreprtext}")
            self.repeated.add(report.nodeid)
            self.outcomes.pop(report.nodeid, None)
        elif report.failed or (report.skipped and hasattr(report, "wasxfail")):
            self.outcomes[report.nodeid] = "fail"
        elif report.skipped or report.when == "call":
            self.outcomes.setdefault(report.nodeid, "skip" if report.skipped else "pass")

    def judge(self, is_whole_suite: bool) -> None:
        counts: Counter[str] = Counter()
        for test, outcome in self.outcomes.items():
            expectations = self.expectations(test)
            if "fail" in expectations and outcome == "fail":
                counts["listed"] += 1
            elif "fail" in expectations:
                check(False, f"{test} is listed as a difference, but it does not fail")
            elif outcome == "skip":
                counts["skipped"] += 1
            else:
                check(outcome == "pass", test)
        for entry in self.entries:
            if is_whole_suite and not entry.is_used:
                check(False, f"{entry.name} is listed, but matches no test")
        if len(self.repeated) > REPEATED_MAX:
            check(False, f"too many tests had to run again: {sorted(self.repeated)}")
        print(f"{counts['listed']} listed differences; the suite itself skips {counts['skipped']} tests")


def download(package: str) -> Path:
    """The source distribution, which is kept beside the virtual environment."""
    version = importlib.metadata.version(package)
    archive = Path(sys.prefix).parent / "sources" / f"{package}-{version}.tar.gz"
    if not archive.exists():
        pip = [sys.executable, "-m", "pip", "download", "--quiet", "--disable-pip-version-check", "--no-deps"]
        options = ["--no-binary", package, "--dest", str(archive.parent)]
        subprocess.run([*pip, *options, f"{package}=={version}"], check=True)
    return archive


def run_confined(suite: Suite) -> int:
    """Runs this script again in a fresh copy of the sources, with `suites/sitecustomize.py` in force."""
    with tempfile.TemporaryDirectory() as directory:
        archive = download(suite.package)
        subprocess.run(["tar", "--extract", "--strip-components=1", "--file", archive], cwd=directory, check=True)
        environment = os.environ | {
            "SUITE_PORT": PORT,
            "PYTHONPATH": os.pathsep.join([str(LISTS), directory]),
            # RQ's tests start its programs by name.
            "PATH": os.pathsep.join([str(Path(sys.executable).parent), os.environ["PATH"]]),
            "RUN_SLOW_TESTS_TOO": "1",
        }
        command = [sys.executable, str(Path(__file__).resolve()), *sys.argv[1:]]
        tests = subprocess.Popen(command, cwd=directory, env=environment, start_new_session=True)
        signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
        try:
            return tests.wait()
        finally:
            # An orphan of a test would keep the output open, and the caller reads that to its end.
            with contextlib.suppress(ProcessLookupError):
                os.killpg(tests.pid, signal.SIGKILL)


def main(name: str, more_arguments: list[str]) -> None:
    suite = SUITES[name]
    if "SUITE_PORT" not in os.environ:
        sys.exit(run_confined(suite))
    assert hasattr(sys.modules.get("sitecustomize"), "SERVER_PORT"), "the tests could reach other servers"
    judge = Judge(read_list(LISTS / f"{name}.txt"))
    options = ["--quiet", "--tb=short", "--capture=fd", "--disable-warnings", "--timeout=120", "--reruns=2"]
    options += ["-o", "asyncio_default_fixture_loop_scope=function"]
    plugins = [judge, *{"redis-py": [RedisPySetup()], "rq": [RqSetup()]}.get(name, [])]
    status = pytest.main([*suite.arguments, *options, *more_arguments], plugins=plugins)
    # A failed test can leave its workers behind, and Python would wait for them.
    for child in multiprocessing.active_children():
        child.kill()
    if status not in (pytest.ExitCode.OK, pytest.ExitCode.TESTS_FAILED):
        check(False, f"pytest ended with {status!r}")
    judge.judge(is_whole_suite=not more_arguments)
    finish()


if __name__ == "__main__":
    main(sys.argv[1], sys.argv[2:])
