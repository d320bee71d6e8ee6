"""Stands in for the `kubectl` commands that need a real kubelet, in the forms that the manual uses.

The arguments are the cluster's directory, the pid of its first process, and those of `kubectl`.
"""

from __future__ import annotations

import contextlib
import json
import os
import select
import socket
import subprocess
import sys
from pathlib import Path
from typing import Any


def get(*arguments: str) -> Any:
    return json.loads(subprocess.check_output(["kubectl", "get", *arguments, "-o", "json"], stdin=subprocess.DEVNULL))


def container_file(directory: str, target: str, suffix: str) -> Path:
    kind, _, name = target.partition("/")
    (pod,) = [get(target)] if kind == "pod" else get("pods", "-l", f"job-name={name}")["items"]
    names = pod["metadata"]["namespace"], pod["metadata"]["name"], pod["spec"]["containers"][0]["name"]
    return Path(directory, "containers", ".".join((*names, suffix)))


def forward(address: str, port: int) -> None:
    """Forward one connection at a time, until none has arrived for a minute."""
    with socket.create_server(("127.0.0.1", port)) as listener:
        while select.select([listener], [], [], 60)[0]:
            with (
                contextlib.suppress(OSError),
                listener.accept()[0] as client,
                socket.create_connection((address, port)) as server,
            ):
                other = {client: server, server: client}
                while data := (source := select.select(list(other), [], [])[0][0]).recv(65536):
                    other[source].sendall(data)


def main(directory: str, pid: str, *arguments: str) -> None:
    match arguments:
        case ["exec", "-i", target, "--", *command] | ["exec", target, "--", *command]:
            enter = json.loads(container_file(directory, target, "exec").read_text())
            namespaces = [f"--target={pid}", "--mount", f"--pid=/proc/{pid}/ns/pid_for_children"]
            os.execvp("nsenter", ["nsenter", *namespaces, *enter, *command])
        case ["logs", job]:
            print(container_file(directory, job, "log").read_text(), end="")
        case ["port-forward", service, port]:
            forward(get(service)["spec"]["clusterIP"], int(port))
        case _:
            sys.exit(f"there is no stand-in for kubectl {arguments}")


if __name__ == "__main__":
    main(*sys.argv[1:])
