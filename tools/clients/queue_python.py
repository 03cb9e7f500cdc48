"""The producer or a worker of `queues.py`. The arguments are a library, and produce or work."""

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


def with_rq():
    from redis import Redis
    from rq import Queue, SimpleWorker

    queue = Queue(connection=Redis.from_url(URL))
    # The default worker forks for each job.
    return (
        lambda number: queue.enqueue("__main__.record", number),
        lambda: SimpleWorker([queue], connection=queue.connection).work(logging_level="WARNING"),
    )


def with_consumer_group():
    """Nothing claims or rereads pending entries, so a delivery that gets lost shows as a lost job."""
    from redis import Redis, ResponseError

    client = Redis.from_url(URL)

    def work():
        try:
            client.xgroup_create("jobs", "workers", 0, mkstream=True)
        except ResponseError as error:
            assert "BUSYGROUP" in str(error), error
        while True:
            for _, entries in client.xreadgroup("workers", os.getpid(), {"jobs": ">"}, count=IN_FLIGHT, block=1000):
                for _, fields in entries:
                    record(int(fields[b"number"]))
                assert client.xack("jobs", "workers", *(entry_id for entry_id, _ in entries)) == len(entries)

    return lambda number: client.xadd("jobs", {"number": number}), work


LIBRARIES = {"celery": with_celery, "consumer-group": with_consumer_group, "dramatiq": with_dramatiq, "rq": with_rq}
enqueue, start_worker = LIBRARIES[sys.argv[1]]()
if sys.argv[2] == "work":
    start_worker()
with ThreadPoolExecutor(IN_FLIGHT) as producers:
    for line in sys.stdin:
        list(producers.map(enqueue, range(*map(int, line.split()))))
