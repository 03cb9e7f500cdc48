"""The producer or a worker of `queues.py`. The arguments are celery or dramatiq, and produce or work."""

import os
import sys
from concurrent.futures import ThreadPoolExecutor

IN_FLIGHT = 8
URL = os.environ["QUEUE_URL"]
RUNS = os.open(os.environ["QUEUE_RUNS"], os.O_WRONLY | os.O_APPEND)


def record(number):
    os.write(RUNS, b"%9d\n" % number)


def with_celery():
    from celery import Celery

    app = Celery("jobs", broker=URL)
    worker = ["--quiet", "worker", "--pool", "solo", "--hostname", str(os.getpid())]
    return app.task(record).delay, lambda: app.start(worker)


def with_dramatiq():
    from dramatiq import Worker, actor
    from dramatiq.brokers.redis import RedisBroker

    broker = RedisBroker(url=URL)
    return actor(record, broker=broker).send, lambda: Worker(broker).start()


enqueue, start_worker = {"celery": with_celery, "dramatiq": with_dramatiq}[sys.argv[1]]()
if sys.argv[2] == "work":
    start_worker()
with ThreadPoolExecutor(IN_FLIGHT) as producers:
    for line in sys.stdin:
        list(producers.map(enqueue, range(*map(int, line.split()))))
