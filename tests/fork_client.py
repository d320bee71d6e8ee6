"""Sends requests to the server in fork_server.py. A shell runs this file in place of Python, so it imports little.

    python -I -S fork_client.py DESCRIPTOR ARGUMENT...

The forked program gets the streams, the environment and the process group of this process, which exits with its status.
"""

import json
import os
import signal
import socket
import sys

NUMBER_BYTES = 4


def request_fork(server: socket.socket, streams: list[int], **request: object) -> int:
    """Return a pipe through which the server sends two numbers: first the pid, and later the exit code."""
    replies, writing_end = os.pipe()
    socket.send_fds(server, [json.dumps(request, default=os.fspath).encode()], [*streams, writing_end])
    os.close(writing_end)
    return replies


def read_number(pipe: int) -> int:
    data = os.read(pipe, NUMBER_BYTES)
    assert data, "the fork server has exited"
    return int.from_bytes(data, signed=True)


def main(descriptor: str, *arguments: str) -> int:
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # Ctrl-C reaches the program through the process group.
    state = {"directory": os.getcwd(), "environment": dict(os.environ), "group": os.getpgrp()}
    replies = request_fork(socket.socket(fileno=int(descriptor)), [0, 1, 2], arguments=arguments, **state)
    read_number(replies)
    code = read_number(replies)
    return code if code >= 0 else 128 - code


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
