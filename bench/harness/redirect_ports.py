"""Runs a Python program whose ZeroMQ connections to some ports of this machine are redirected to others, as a packet
filter would do. It needs no privileges and affects only this program, which does not notice.

    python bench/harness/redirect_ports.py '{"12001": 40001}' launcher.py node ...
"""

from __future__ import annotations

import json
import os
import runpy
import sys
from typing import Any
from unittest.mock import patch

import zmq

_ENDPOINT = "tcp://127.0.0.1:"


def main() -> None:
    _, ports, *sys.argv = sys.argv
    sys.path[0] = os.path.dirname(sys.argv[0])
    endpoints = {f"{_ENDPOINT}{original}": f"{_ENDPOINT}{port}" for original, port in json.loads(ports).items()}
    connect = zmq.Socket.connect

    def connect_there(socket: zmq.Socket[Any], endpoint: str) -> object:
        return connect(socket, endpoints.get(endpoint, endpoint))

    with patch.object(zmq.Socket, "connect", connect_there):
        runpy.run_path(sys.argv[0], run_name="__main__")


if __name__ == "__main__":
    main()
