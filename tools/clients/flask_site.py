"""A Flask site with Flask-Limiter, unmodified, and its default strategy: the fixed window.

Run by `cargo xtask clients frameworks`. The settings are those of `src/manual/clients.md`.
"""

from collections import Counter
from concurrent.futures import ThreadPoolExecutor

from checks import check, finish
from failover import IS_CLUSTER, NODES, eventually, run
from flask import Flask, request
from flask_limiter import Limiter

PLENTY = 1_000_000
ADDRESSES = ",".join(f"{host}:{port}" for host, port in NODES)

app = Flask(__name__)
app.testing = True
app.config["RATELIMIT_STORAGE_URI"] = f"redis+sentinel://{ADDRESSES}/mymaster" if IS_CLUSTER else f"redis://{ADDRESSES}"
if IS_CLUSTER:
    app.config["RATELIMIT_STORAGE_OPTIONS"] = {"sentinel_kwargs": {"retry": None}}
limiter = Limiter(lambda: request.args["user"], app=app, headers_enabled=True)


@app.route("/<int:amount>/<period>")
@limiter.limit(lambda: "{amount}/{period}".format(**request.view_args))
def page(amount, period):
    return f"{amount} times per {period}"


def get(limit, user):
    return app.test_client().get(f"/{limit}?user={user}")


def remaining(response):
    return int(response.headers["X-RateLimit-Remaining"])


def limits(phase):
    check(limiter.storage.check(), "the storage is healthy")
    responses = [get("3/hour", phase) for _ in range(4)]
    check([response.status_code for response in responses] == [200, 200, 200, 429], "the fourth request is refused")
    check([remaining(response) for response in responses] == [2, 1, 0, 0], "X-RateLimit-Remaining")
    check(3_500 < int(responses[-1].headers["Retry-After"]) <= 3_601, "Retry-After")
    check(get("3/hour", f"{phase}-other").status_code == 200, "another user has another limit")
    check(get("3/hour", "whole").status_code == 429, "the first user is still refused")


def threads(phase):
    with ThreadPoolExecutor(8) as pool:
        statuses = Counter(pool.map(lambda _: get("50/hour", phase).status_code, range(200)))
    check(statuses == {200: 50, 429: 150}, f"50 of 200 concurrent requests pass: {statuses}")


def windows(phase):
    check(eventually(lambda: get("1/second", phase).status_code == 429), "a window fills")
    check(eventually(lambda: get("1/second", phase).status_code == 200), "a window ends")


run([limits, threads, windows], lambda: PLENTY - remaining(get(f"{PLENTY}/hour", "counter")))
finish()
