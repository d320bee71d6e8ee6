"""Refuses upgrades that cannot work, from what Kubernetes knows. Nothing here changes an object or needs a node."""

from __future__ import annotations

import json
import re
import tomllib
from decimal import Decimal
from pathlib import Path

from kube import Document, HookFailed, Release, Unrecoverable, annotation, kubernetes, last_restore, restore_record

import vaultdb

STATEFUL_SETS = Path("/etc/vaultdb/statefulsets.json")
"""The StatefulSets of the nodes and the monitor, as Helm is about to apply them."""
CLUSTER_NAME = "vaultdb/cluster"
"""The annotation that the second hook gives to the claims of a founded cluster. It lasts as long as the data does."""
RESTORE_AGAIN = "to restore again, stop the nodes, and set a new `restore.id`"


def running_config(release: Release) -> Document:
    found = kubernetes("GET", release.path("configmaps", f"{release.name}-config"))
    return tomllib.loads(found["data"]["production.toml"]) if found else {}


def founded_claims(release: Release) -> dict[str, str]:
    """Return the claims that have held the data of a cluster, each with that cluster's name."""
    claims = {name: kubernetes("GET", release.path("persistentvolumeclaims", name)) for name in release.claims}
    return {name: cluster for name, claim in claims.items() if (cluster := annotation(claim, CLUSTER_NAME))}


def founded_name(release: Release) -> str:
    """Return the name of the cluster whose data is on the volumes, or an empty string if none is recorded."""
    return next(iter(founded_claims(release).values()), "")


def is_founded(release: Release, running: Document) -> bool:
    """Return whether the StatefulSet has ever served. Earlier charts kept no record, so theirs are assumed to have."""
    is_earlier = not annotation(running, "vaultdb/values")
    return bool(is_earlier or running.get("status", {}).get("readyReplicas") or founded_name(release))


def check_image(release: Release) -> None:
    image, chart = ([*map(int, one.split(".")[:2])] for one in (vaultdb.__version__, release.app_version))
    if image < chart:
        raise HookFailed(
            f"`image` has VaultDB {vaultdb.__version__}, but this chart needs {release.app_version}. Set a newer image,"
            " or use the chart of the image's release"
        )


def check_objects(release: Release) -> None:
    """Raise HookFailed unless the release's StatefulSets can replace the running ones."""
    _check_name(release)
    for wanted, size in zip(
        json.loads(STATEFUL_SETS.read_text()), ("storage.size", "monitor.storageSize"), strict=True
    ):
        path = release.path("statefulsets", wanted["metadata"]["name"])
        if running := kubernetes("GET", path):
            _check_security(release, running)
            _check_volumes(running, wanted, size)
            _check_user(running, wanted)
            _check_placement(release, wanted)
            patch = [{"op": "replace", "path": "/spec/template", "value": wanted["spec"]["template"]}]
            kubernetes("PATCH", f"{path}?dryRun=All&fieldValidation=Strict", patch)


def check_cluster_name(release: Release, wanted: str) -> None:
    current = founded_name(release) or running_config(release).get("cluster", {}).get("name", wanted)
    if current != wanted:
        raise HookFailed(
            f"`config.cluster.name` cannot change from {current} to {wanted}, because a node opens only the data of"
            " its own cluster"
        )


def awaits_restore(release: Release, running: Document) -> bool:
    """Return whether the pods are held back by a restore that has not replaced any data yet."""
    current = annotation(running, "vaultdb/restore")
    is_serving = running.get("status", {}).get("readyReplicas")
    return bool(current) and not is_serving and restore_record(release, current)["state"] == "copying"


def check_kept_claims(release: Release, pods: int) -> None:
    """Refuse to found a cluster on the first claims while later ones have the data of an existing cluster."""
    if release.restore and restore_record(release, release.restore["id"])["state"] != "finished":
        return
    if (kept := founded_claims(release)) and kept.keys().isdisjoint(release.claims[:pods]):
        raise HookFailed(
            f"the nodes could found an empty cluster, because only {', '.join(kept)} are known to have data. Set"
            " `replicas` high enough to use those claims, or delete them if you do not need their data"
        )


def volume_of(release: Release, claim: str) -> str:
    found = kubernetes("GET", release.path("persistentvolumeclaims", claim))
    return str(found["spec"].get("volumeName", "")) if found else ""


def check_restored_volumes(release: Release, record: Document) -> None:
    """Raise Unrecoverable unless a majority of the volumes to which a restore was committed still exists."""
    volumes = record.get("volumes", {})  # Chart 0.7.0 did not record them.
    lost = [claim for claim, volume in volumes.items() if volume_of(release, claim) != volume]
    if len(lost) > len(volumes) // 2:
        raise Unrecoverable(f"the restored data is gone with the volumes of {', '.join(lost)}; {RESTORE_AGAIN}")


def check_restore(release: Release, running: Document | None) -> None:
    wanted, (last, last_record) = release.restore.get("id", ""), last_restore(release)
    # Only some pods may have switched to the data of a committed restore, so only a new restore may take its place.
    is_new = wanted and restore_record(release, wanted)["state"] == "copying"
    if last_record.get("state") == "committed" and not is_new:
        check_restored_volumes(release, last_record)
        if last != wanted:
            raise HookFailed(f"the restore {last} is replacing the data already; keep its values until it has finished")
    if not wanted:
        return
    if (record := restore_record(release, wanted))["state"] != "copying":
        if record["values"] != release.restore:
            raise HookFailed(f"the restore {wanted} has run with other values; {RESTORE_AGAIN}")
        if record["state"] == "committed" and wanted != last:
            raise HookFailed(f"the restore {wanted} cannot finish, because {last} has replaced it; {RESTORE_AGAIN}")
    elif running and not awaits_restore(release, running):
        raise HookFailed(
            f"a restore cannot begin while the nodes run. Stop them with `kubectl -n {release.namespace} delete"
            f" statefulset {release.name} --cascade=foreground`, which keeps the volumes, or remove the value `restore`"
        )


def _check_name(release: Release) -> None:
    for one in (kubernetes("GET", release.path("statefulsets")) or {}).get("items", ()):
        # Chart 0.6.0 did not record the owner.
        owner = annotation(one, "vaultdb/owner") or f"{annotation(one, 'meta.helm.sh/release-name')}/vaultdb"
        if owner == release.owner and annotation(one, "vaultdb/secure") and one["metadata"]["name"] != release.name:
            raise HookFailed(
                f"`fullnameOverride` cannot change the name from {one['metadata']['name']} to {release.name}, because"
                " an empty cluster with new volumes would replace this one"
            )


def _check_security(release: Release, running: Document) -> None:
    if annotation(running, "vaultdb/secure") == json.dumps(not release.secure):
        raise HookFailed(
            "`secure` cannot change while the nodes run, because encrypted and unencrypted nodes cannot communicate."
            " Uninstall the release, which keeps the volumes, and install it again"
        )


def _check_user(running: Document, wanted: Document) -> None:
    old, new = (one["spec"]["template"]["spec"]["securityContext"] for one in (running, wanted))
    if old.get("runAsUser") != new.get("runAsUser") and old.get("fsGroup") == new.get("fsGroup"):
        raise HookFailed(
            "`podSecurityContext.runAsUser` can change only together with `fsGroup`, because Kubernetes would not give"
            " the new user access to the data"
        )


def _check_volumes(running: Document, wanted: Document, size_value: str) -> None:
    old, new = (one["spec"]["volumeClaimTemplates"][0]["spec"] for one in (running, wanted))
    old_size, new_size = (one["resources"]["requests"]["storage"] for one in (old, new))
    reason = "because Kubernetes does not let a StatefulSet change its claims; see docs/operating/kubernetes.md#volumes"
    if _bytes(old_size) != _bytes(new_size):
        raise HookFailed(f"`{size_value}` cannot change from {old_size} to {new_size}, {reason}")
    if old.get("storageClassName") != new.get("storageClassName"):
        raise HookFailed(f"`storage.className` cannot change from {old.get('storageClassName', '')!r}, {reason}")


def _bytes(quantity: str) -> int:
    """Parse a size. The API server rewrites sizes, such as 1.5Gi to 1536Mi, and 1.1Gi to thousandths of a byte."""
    ((number, prefix, binary),) = re.findall(r"^([\d.e]+)([mkKMGTPE]?)(i?)$", quantity)
    exponent = -1 if prefix == "m" else ["", *"KMGTPE"].index(prefix.upper())
    return int(Decimal(number) * Decimal(1024 if binary else 1000) ** exponent)


def _check_placement(release: Release, wanted: Document) -> None:
    """Refuse a limit that the pods exceed already, because a pod with a local volume could then never restart."""
    for rule in wanted["spec"]["template"]["spec"].get("topologySpreadConstraints", ()):
        if rule["whenUnsatisfiable"] != "DoNotSchedule":
            continue
        machines: dict[str, list[str]] = {}
        for name in rule["labelSelector"]["matchExpressions"][0]["values"]:
            if (pod := kubernetes("GET", release.path("pods", name))) and "nodeName" in pod["spec"]:
                machines.setdefault(pod["spec"]["nodeName"], []).append(name)
        for machine, names in machines.items():
            if len(names) > rule["maxSkew"]:
                raise HookFailed(
                    f"{', '.join(names)} run on {machine}, but `minMachines` allows only {rule['maxSkew']} of"
                    f" {release.replicas} voters on one machine. Move a pod, or lower `minMachines`; see"
                    " docs/operating/kubernetes.md#placement"
                )
