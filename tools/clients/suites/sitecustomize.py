"""Keeps a library's tests, and the Python programs that they start, away from every server but the one under test.

The suites expect Redis at localhost:6379, often with no way to name another address, and they flush its databases.
Python imports this module at its start, because `suites.py` puts this directory in $PYTHONPATH.

Invariant: a socket connects only to $SUITE_PORT, or to a listener that the tests have opened themselves.
"""

import errno
import os
import socket
from typing import Any

LOOPBACK = "127.0.0.1"
LOCAL_NAMES = (LOOPBACK, "localhost")
REDIS_PORT = 6379
SERVER_PORT = int(os.environ["SUITE_PORT"])

listeners: list[socket.socket] = []
real_connect = socket.socket.connect
real_listen = socket.socket.listen
real_getaddrinfo = socket.getaddrinfo


def listen(self: socket.socket, *backlog: int) -> None:
    real_listen(self, *backlog)
    listeners.append(self)


def connect(self: socket.socket, address: Any) -> None:
    if self.family == socket.AF_INET and address[0] in LOCAL_NAMES:
        address = (LOOPBACK, SERVER_PORT if address[1] == REDIS_PORT else address[1])
    own = [listener.getsockname() for listener in listeners if listener.fileno() >= 0]
    if address != (LOOPBACK, SERVER_PORT) and address not in own:
        raise ConnectionRefusedError(errno.ECONNREFUSED, os.strerror(errno.ECONNREFUSED))
    real_connect(self, address)


def connect_ex(self: socket.socket, address: Any) -> int:
    try:
        connect(self, address)
    except OSError as error:
        return error.errno or errno.ETIMEDOUT
    return 0


def getaddrinfo(host: Any, *arguments: Any, **options: Any) -> Any:
    if host not in LOCAL_NAMES:
        raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
    return real_getaddrinfo(LOOPBACK, *arguments, **options)


for method in (listen, connect, connect_ex):
    setattr(socket.socket, method.__name__, method)
socket.getaddrinfo = getaddrinfo
