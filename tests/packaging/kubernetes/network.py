"""Stands in for the network plugin, kube-proxy and DNS. Network policies are not enforced."""

from __future__ import annotations

import contextlib
import ipaddress
import os
import subprocess
from collections.abc import Iterator
from pathlib import Path

from tests.packaging.kubernetes.api import HOST, Api

PODS = ipaddress.ip_network("10.244.0.0/16")
SERVICES = "10.96.0.0/16"


def _ip(commands: str, *options: str) -> None:
    subprocess.run(["ip", *options, "-batch", "-"], input=commands.replace("; ", "\n"), text=True, check=True)


def set_up() -> None:
    """Make this network namespace the router of the pods. Packets for a pod that is gone are dropped silently."""
    _ip(f"link set lo up; address add {HOST}/32 dev lo; route add blackhole {PODS}; route add {SERVICES} dev lo")
    Path("/proc/sys/net/ipv4/ip_forward").write_text("1")


class Network:
    def __init__(self, api: Api, directory: Path) -> None:
        self._services = api.watch("/api/v1/services")
        self._slices = api.watch("/apis/discovery.k8s.io/v1/endpointslices")
        self._directory = directory
        self._addresses = iter([*PODS.hosts()][1:])
        self._hosts: dict[Path, str] = {}
        self._rules = ""

    @contextlib.contextmanager
    def namespace(self) -> Iterator[tuple[str, str]]:
        """Provide the path of a new network namespace, and its address, which no pod has had before."""
        address = next(self._addresses)
        name = f"pod{int(address) & 0xFFFF}"
        _ip(
            f"netns add {name}; link add name {name} type veth peer name eth0 netns {name}; link set {name} up;"
            f" address add {HOST}/32 dev {name}; route add {address}/32 dev {name}"
        )
        _ip(
            f"link set lo up; link set eth0 up; address add {address}/32 dev eth0; route add {HOST}/32 dev eth0;"
            f" route add default via {HOST}",
            "-netns",
            name,
        )
        yield f"/run/netns/{name}", str(address)
        _ip(f"link delete {name}; netns delete {name}")

    def hosts_file(self, namespace: str) -> Path:
        """Return the /etc/hosts of the pods in `namespace`."""
        path = self._directory / f"{namespace}.hosts"
        path.touch()
        return path

    def update(self) -> None:
        """Publish the names and routes that the Services and the real controller's EndpointSlices call for."""
        names: dict[str, list[tuple[str, str]]] = {}
        rules = []
        for (namespace, name), service in sorted(self._services.copy().items()):
            ready = [
                endpoint
                for (where, _), one in sorted(self._slices.copy().items())
                if (where, one["metadata"]["labels"]["kubernetes.io/service-name"]) == (namespace, name)
                for endpoint in one["endpoints"] or ()
                if endpoint["conditions"]["ready"]
            ]
            found = names.setdefault(namespace, [])
            if (address := service["spec"]["clusterIP"]) == "None":
                found += [(one["addresses"][0], f"{one['hostname']}.{name}") for one in ready if "hostname" in one]
                continue
            found.append((address, name))
            if ready:
                ports = ", ".join(str(port["port"]) for port in service["spec"]["ports"])
                targets = ", ".join(f"{number}: {one['addresses'][0]}" for number, one in enumerate(ready))
                choice = f"numgen inc mod {len(ready)} map {{ {targets} }}"
                rules.append(f"ip daddr {address} tcp dport {{ {ports} }} dnat to {choice};")
        self._route("".join(rules))
        for namespace, found in names.items():
            domains = ("", f".{namespace}", f".{namespace}.svc", f".{namespace}.svc.cluster.local")
            lines = [f"{address} {' '.join(name + domain for domain in domains)}\n" for address, name in found]
            self._publish(self.hosts_file(namespace), "".join(["127.0.0.1 localhost\n", *lines]))

    def _route(self, rules: str) -> None:
        refuse = f"ip daddr {SERVICES} meta l4proto tcp reject with tcp reset;"
        table = f"""
            flush ruleset
            table ip services {{
                chain from_pods {{ type nat hook prerouting priority -100; {rules} }}
                chain from_here {{ type nat hook output priority -100; {rules} }}
                chain refuse_pods {{ type filter hook forward priority 0; {refuse} }}
                chain refuse_here {{ type filter hook output priority 0; {refuse} }}
            }}
        """
        if table != self._rules:
            subprocess.run(["nft", "-f", "-"], input=table, text=True, check=True)
            self._rules = table

    def _publish(self, path: Path, text: str) -> None:
        """Overwrite the file in place, because the containers have mounted it."""
        if text != self._hosts.get(path):
            with path.open("r+b", buffering=0) as file:
                file.write(text.encode().ljust(os.fstat(file.fileno()).st_size, b"\n"))
            self._hosts[path] = text
