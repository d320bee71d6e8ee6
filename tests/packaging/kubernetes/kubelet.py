"""Stands in for the kubelet, the container runtime and a provisioner of volumes.

An image is this checkout, or the one in NAMESPACE/images/IMAGE, with the host's /usr. A container runs its own command
as its pod's user, with its own mounts, processes and host name.
Resource limits and seccomp profiles are not applied.
"""

from __future__ import annotations

import base64
import contextlib
import http.client
import json
import os
import shlex
import shutil
import signal
import ssl
import subprocess
import sys
import threading
import time
from collections import Counter
from pathlib import Path

import psutil

from tests.packaging.kubernetes.api import HOST, PORT, Api, Object
from tests.packaging.kubernetes.network import Network

PROJECT = Path(__file__).parents[3]
TICK_S = 0.5
_PATH = "/opt/vaultdb/bin:/usr/bin:/bin"
_RESTART_DELAY_S = 5
_GROUP = 10001


def build_image(root: Path) -> None:
    """Lay out the file system of all containers in `root`. This process must have its own mount namespace."""
    shared = {"/opt/source": PROJECT, "/opt/venv": Path(sys.prefix)}
    host = ("/usr", "/bin", "/lib", "/lib64", "/dev", "/etc/alternatives", sys.base_prefix)
    for target, source in (shared | {path: Path(path) for path in host if os.path.exists(path)}).items():
        (root / target[1:]).mkdir(parents=True, exist_ok=True)
        subprocess.run(["mount", "--rbind", "-o", "ro", source, root / target[1:]], check=True)
    python = "PYTHONPATH=/opt/source exec /opt/venv/bin/python"
    files = {
        "opt/vaultdb/bin/python3": f'#!/bin/sh\n{python} "$@"\n',
        "opt/vaultdb/bin/vaultdb": f'#!/bin/sh\n{python} -m vaultdb.cli "$@"\n',
        "etc/nsswitch.conf": "hosts: files\n",
        "etc/hosts": "",
    }
    for name, text in files.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text)
        (root / name).chmod(0o755)
    (root / "proc").mkdir()
    # Containers cannot cache bytecode, so each would compile what it imports.
    modules = "cli.admin.node cli.admin.members cli.admin.configuration cli.admin.archive cli.admin.backup"
    imports = ", ".join(f"vaultdb.{name}" for name in f"{modules} cluster.provisioning.credentials".split())
    script = f"import {imports}; from vaultdb import Client; vaultdb.cli.options.preload_parts()"
    subprocess.run([sys.executable, "-c", script], cwd=PROJECT, check=True)


def project(volume: Path, files: dict[str, bytes], mode: int) -> None:
    """Write a volume as the kubelet does: fill a new directory, switch `..data` to it, and delete the old one."""
    before = list(volume.glob("..2*"))
    current = volume / f"..2{time.time_ns()}"
    current.mkdir(parents=True)
    for name, content in files.items():
        (current / name).write_bytes(content)
        (current / name).chmod(mode)
        os.chown(current / name, 0, _GROUP)
    (volume / "..data_tmp").symlink_to(current.name)
    (volume / "..data_tmp").replace(volume / "..data")
    for name in files:
        if not (volume / name).is_symlink():
            (volume / name).symlink_to(f"..data/{name}")
    for directory in before:
        shutil.rmtree(directory)


def _writable(directory: Path) -> Path:
    directory.mkdir(parents=True, exist_ok=True)
    os.chown(directory, 0, _GROUP)
    directory.chmod(0o2775)
    return directory


def _now() -> str:
    return time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())


class Kubelet:
    """Runs the pods of all machines, each from a thread."""

    def __init__(self, api: Api, directory: Path) -> None:
        self.api, self.directory, self.network = api, directory, Network(api, directory)
        self.pods, self.secrets, self.config_maps, self.claims = (
            api.watch(f"/api/v1/{kind}") for kind in ("pods", "secrets", "configmaps", "persistentvolumeclaims")
        )
        self._seen: set[str] = set()
        build_image(directory / "image")

    def update(self) -> None:
        self.network.update()
        for (namespace, name), claim in self.claims.copy().items():
            if self._is_new(claim):
                uid = claim["metadata"]["uid"]
                spec = {
                    "capacity": claim["spec"]["resources"]["requests"],
                    "accessModes": claim["spec"]["accessModes"],
                    "claimRef": {"namespace": namespace, "name": name, "uid": uid},
                    "hostPath": {"path": str(_writable(self.directory / "volumes" / uid))},
                }
                self.api.request("POST", "/api/v1/persistentvolumes", {"metadata": {"name": uid}, "spec": spec})
        for pod in self.pods.copy().values():
            if pod["spec"].get("nodeName") and self._is_new(pod):
                self._pin_volumes(pod)
                threading.Thread(target=Pod(self, pod).run, daemon=True).start()

    def _pin_volumes(self, pod: Object) -> None:
        """Bind the pod's volumes to its machine, so that the scheduler treats them as local disks from now on."""
        machine = {"key": "kubernetes.io/hostname", "operator": "In", "values": [pod["spec"]["nodeName"]]}
        patch = {"spec": {"nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [machine]}]}}}}
        for volume in pod["spec"]["volumes"]:
            name = volume.get("persistentVolumeClaim", {}).get("claimName")
            if (claim := self.claims.get((pod["metadata"]["namespace"], name))) and name.startswith("data-"):
                self.api.request("PATCH", f"/api/v1/persistentvolumes/{claim['metadata']['uid']}", patch)

    def _is_new(self, found: Object) -> bool:
        is_new = found["metadata"]["uid"] not in self._seen
        self._seen.add(found["metadata"]["uid"])
        return is_new


class Pod:
    def __init__(self, kubelet: Kubelet, pod: Object) -> None:
        self.kubelet, self.spec = kubelet, pod["spec"]
        self.namespace, self.name, self._uid = (pod["metadata"][field] for field in ("namespace", "name", "uid"))
        self._path = f"/api/v1/namespaces/{self.namespace}/pods/{self.name}"
        self.volumes: dict[str, Path] = {}
        self.network_namespace = self.address = ""
        self._init = [Container(self, spec, is_init=True) for spec in self.spec.get("initContainers", ())]
        self._main = [Container(self, spec, is_init=False) for spec in self.spec["containers"]]
        self._projected: dict[str, dict[str, bytes]] = {}
        self._token = b""
        self._reported: Object = {}

    def run(self) -> None:
        with self.kubelet.network.namespace() as (self.network_namespace, self.address):
            while (grace_s := self._grace_s()) is None:
                with contextlib.suppress(MissingObject):
                    self._update_volumes()
                    if all(container.update() for container in self._init):
                        for container in self._main:
                            container.update()
                self._report(is_stopped=False)
                time.sleep(TICK_S)
            deadline = time.monotonic() + grace_s
            for container in reversed((*self._init, *self._main)):
                container.stop(deadline)
        self._report(is_stopped=True)
        self.kubelet.api.request("DELETE", self._path, {"gracePeriodSeconds": 0, "preconditions": {"uid": self._uid}})

    def _grace_s(self) -> int | None:
        """Return the time in which the pod must stop, or None unless it has been deleted."""
        metadata = self.kubelet.pods.get((self.namespace, self.name), {}).get("metadata", {})
        return metadata.get("deletionGracePeriodSeconds") if metadata.get("uid") == self._uid else 0

    def secret(self, name: str) -> dict[str, bytes]:
        data = self._find(self.kubelet.secrets, name).get("data", {})
        return {key: base64.b64decode(text) for key, text in data.items()}

    def _find(self, objects: dict[tuple[str, str], Object], name: str) -> Object:
        if (found := objects.get((self.namespace, name))) is None:
            raise MissingObject(name)
        return found

    def _update_volumes(self) -> None:
        for volume in self.spec["volumes"]:
            name = volume["name"]
            path = self.kubelet.directory / "volumes" / self._uid / name
            if "persistentVolumeClaim" in volume:
                claim = self._find(self.kubelet.claims, volume["persistentVolumeClaim"]["claimName"])
                path = self.kubelet.directory / "volumes" / claim["metadata"]["uid"]
            elif "emptyDir" in volume:
                path = self.volumes.get(name) or _writable(path)
            else:
                (settings,) = (value for key, value in volume.items() if key != "name")
                sources = settings.get("sources", [volume])
                files = {file: content for source in sources for file, content in self._files(source).items()}
                if files != self._projected.get(name):
                    project(path, files, settings["defaultMode"])
                    self._projected[name] = files
            self.volumes[name] = path

    def _files(self, source: Object) -> dict[str, bytes]:
        ((kind, settings),) = ((key, value) for key, value in source.items() if key != "name")
        if kind == "downwardAPI":
            assert [item["fieldRef"]["fieldPath"] for item in settings["items"]] == ["metadata.namespace"]
            return {settings["items"][0]["path"]: self.namespace.encode()}
        if kind == "serviceAccountToken":
            path = f"/api/v1/namespaces/{self.namespace}/serviceaccounts/{self.spec['serviceAccountName']}/token"
            if not self._token and (answer := self.kubelet.api.request("POST", path, {"spec": {}})):
                self._token = answer["status"]["token"].encode()
            return {settings["path"]: self._token}
        try:
            if kind == "secret":
                data = self.secret(settings.get("secretName") or settings["name"])
            else:
                texts = self._find(self.kubelet.config_maps, settings["name"]).get("data", {})
                data = {key: text.encode() for key, text in texts.items()}
        except MissingObject:
            if not settings.get("optional"):
                raise
            data = {}
        paths = {item["key"]: item["path"] for item in settings.get("items", ())} or {key: key for key in data}
        if not (paths.keys() <= data.keys() or settings.get("optional")):
            raise MissingObject(settings)
        return {path: data[key] for key, path in paths.items() if key in data}

    def _report(self, *, is_stopped: bool) -> None:
        codes = [container.exit_code for container in self._main]
        phase = "Running" if all(container.starts for container in self._main) else "Pending"
        if is_stopped or (self.spec["restartPolicy"] == "Never" and None not in codes):
            phase = "Succeeded" if set(codes) == {0} else "Failed"
        is_ready = all(container.is_ready for container in self._main)
        status = {
            "phase": phase,
            "podIP": self.address,
            "podIPs": [{"ip": self.address}],
            "containerStatuses": [container.status() for container in self._main],
        }
        if status != self._reported:
            self._reported = status
            conditions = [{"type": "Ready", "status": str(is_ready), "lastTransitionTime": _now()}]
            patch = {"metadata": {"uid": self._uid}, "status": status | {"conditions": conditions}}
            self.kubelet.api.request("PATCH", f"{self._path}/status", patch)


class MissingObject(Exception):
    """A pod needs a Secret, a ConfigMap or a claim that does not exist yet."""


class Container:
    def __init__(self, pod: Pod, spec: Object, *, is_init: bool) -> None:
        self._pod, self._spec = pod, spec
        self._runs_once = is_init and "restartPolicy" not in spec
        self._files = pod.kubelet.directory / "containers" / f"{pod.namespace}.{pod.name}.{spec['name']}"
        self._process: subprocess.Popen[bytes] | None = None
        self._as_user: list[str] = []
        self._due: dict[str, float] = {}
        self._failures: Counter[str] = Counter()
        self._is_started = self.is_ready = False
        self.exit_code: int | None = None
        self.starts = 0

    def update(self) -> bool:
        """Start, probe or restart the container. Return whether the next one may start."""
        if self._process is not None and self._process.poll() is not None:
            self.exit_code, self._process, self.is_ready = self._process.returncode, None, False
            self._due = {"start": time.monotonic() + _RESTART_DELAY_S}
        if self._process is None:
            if self.starts and (self._pod.spec["restartPolicy"] == "Never" or (self._runs_once and not self.exit_code)):
                return not self.exit_code
            if time.monotonic() >= self._due.get("start", 0):
                self._start()
            return False
        if not self._is_started:
            self._is_started = bool(self._probe("startupProbe"))
        if self._is_started:
            self._probe("livenessProbe")
            if (result := self._probe("readinessProbe")) is not None:
                self.is_ready = result
        return self._is_started and not self._runs_once

    def stop(self, deadline: float) -> None:
        if self._process is None:
            return
        if "lifecycle" in self._spec:
            self._execute(self._spec["lifecycle"]["preStop"]["exec"]["command"], deadline - time.monotonic())
        number, timeout_s = signal.SIGTERM, max(2, deadline - time.monotonic())
        while self._process.poll() is None:
            with contextlib.suppress(psutil.Error, subprocess.TimeoutExpired):
                for first in psutil.Process(self._process.pid).children():
                    first.send_signal(number)
                self._process.wait(timeout_s)
            number, timeout_s = signal.SIGKILL, 1
        self.exit_code, self._process, self.is_ready = self._process.returncode, None, False

    def status(self) -> Object:
        state: Object = {"running" if self._process else "waiting": {}}
        if self.exit_code is not None:
            state = {"terminated": {"exitCode": self.exit_code}}
        fields = {"name": self._spec["name"], "image": self._spec["image"], "imageID": "", "state": state}
        return fields | {"ready": self.is_ready, "restartCount": max(0, self.starts - 1)}

    def _start(self) -> None:
        pod, spec, root = self._pod, self._spec, self._pod.kubelet.directory / "image"
        variables = {"PATH": _PATH, "HOME": "/var/lib/vaultdb", "HOSTNAME": pod.name}
        variables |= {"KUBERNETES_SERVICE_HOST": HOST, "KUBERNETES_SERVICE_PORT": str(PORT)}
        for source in spec.get("envFrom", ()):
            variables |= {name: value.decode() for name, value in pod.secret(source["secretRef"]["name"]).items()}
        for variable in spec.get("env", ()):
            source = variable.get("valueFrom", {}).get("secretKeyRef")
            variables[variable["name"]] = (
                pod.secret(source["name"])[source["key"]].decode() if source else variable["value"]
            )
        context = pod.spec["securityContext"]
        assert context["fsGroup"] == _GROUP
        self._as_user = [
            *("setpriv", f"--reuid={context['runAsUser']}", f"--regid={context['runAsGroup']}", "--clear-groups"),
            *("--no-new-privs", "--bounding-set=-all", "env", "-i", *map("=".join, variables.items())),
        ]
        steps = [
            ["hostname", pod.name],
            ["mount", "-t", "proc", "proc", f"{root}/proc"],
            ["mount", "--bind", str(pod.kubelet.network.hosts_file(pod.namespace)), f"{root}/etc/hosts"],
        ]
        if (source := pod.kubelet.directory / pod.namespace / "images" / spec["image"]).exists():
            steps.append(["mount", "-o", "bind,ro", str(source), f"{root}/opt/source"])
        for mount in sorted(spec["volumeMounts"], key=lambda one: one["mountPath"]):
            assert "subPath" not in mount
            options = "bind,ro" if mount.get("readOnly") else "bind"
            target = f"{root}{mount['mountPath']}"
            steps += [["mkdir", "-p", target], ["mount", "-o", options, str(pod.volumes[mount["name"]]), target]]
        steps.append(["exec", "chroot", str(root), *self._as_user, *spec.get("command", ["vaultdb"])])
        steps[-1] += spec.get("args", ())
        isolate = ["nsenter", f"--net={pod.network_namespace}", "unshare", "--mount", "--uts", "--pid", "--fork"]
        with open(f"{self._files}.log", "ab") as log:
            script = "\n".join(map(shlex.join, steps))
            self._process = subprocess.Popen([*isolate, "sh", "-ec", script], stdout=log, stderr=log)
        Path(f"{self._files}.exec").write_text(json.dumps(self._enter()))
        self.starts, self.exit_code, self._is_started, self._failures = self.starts + 1, None, False, Counter()

    def _enter(self) -> list[str]:
        """Return the beginning of a command line that runs a program in the container, as `kubectl exec` does."""
        assert self._process is not None
        here = f"/proc/{self._process.pid}"
        namespaces = ["--mount", "--net", "--uts", f"--pid={here}/ns/pid_for_children"]
        root = str(self._pod.kubelet.directory / "image")
        return ["nsenter", f"--target={self._process.pid}", *namespaces, "chroot", root, *self._as_user]

    def _execute(self, command: list[str], timeout_s: float) -> bool:
        assert self._process is not None
        if not self._is_set_up():
            return False
        with contextlib.suppress(subprocess.TimeoutExpired):
            return not subprocess.run([*self._enter(), *command], timeout=timeout_s).returncode
        return False

    def _is_set_up(self) -> bool:
        """Return whether the container's first process has dropped root, so that all its volumes are mounted."""
        assert self._process is not None
        with contextlib.suppress(psutil.Error):
            return any(first.uids().real for first in psutil.Process(self._process.pid).children())
        return False

    def _probe(self, kind: str) -> bool | None:
        """Return the probe's verdict, or None if there is no new one. A container that is not alive is stopped."""
        if (probe := self._spec.get(kind)) is None:
            return True
        if time.monotonic() < self._due.get(kind, 0):
            return None
        self._due[kind] = time.monotonic() + probe["periodSeconds"]
        if self._passes(probe):
            self._failures[kind] = 0
            return True
        self._failures[kind] += 1
        if self._failures[kind] < probe["failureThreshold"]:
            return None
        if kind != "readinessProbe":
            self.stop(time.monotonic() + self._pod.spec["terminationGracePeriodSeconds"])
        return False

    def _passes(self, probe: Object) -> bool:
        if "exec" in probe:
            return self._execute(probe["exec"]["command"], probe["timeoutSeconds"])
        request, timeout_s = probe["httpGet"], probe["timeoutSeconds"]
        (port,) = (one["containerPort"] for one in self._spec["ports"] if one["name"] == request["port"])
        connection = http.client.HTTPConnection(self._pod.address, port, timeout=timeout_s)
        if request["scheme"] == "HTTPS":
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
            context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
            connection = http.client.HTTPSConnection(self._pod.address, port, timeout=timeout_s, context=context)
        with contextlib.closing(connection), contextlib.suppress(OSError, http.client.HTTPException):
            connection.request("GET", request["path"], headers={"User-Agent": "kube-probe/1.34", "Accept": "*/*"})
            return 200 <= connection.getresponse().status < 400
        return False
