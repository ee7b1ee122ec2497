"""Runs the rendered chart as Kubernetes would: its volumes, pods, probes, DNS names and Service."""

import base64
import contextlib
import http.client
import itertools
import json
import math
import os
import signal
import socket
import ssl
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import yaml
from network import GATEWAY, Network, run

Json = dict[str, Any]

HERE = Path(__file__).resolve().parent
CHART = HERE.parent / "straightway"
NAME, NAMESPACE = "straightway", "mirror"
SERVICE_HOST = f"{NAME}.{NAMESPACE}.svc"
# The Service sends new connections to a deleted pod for this time.
ENDPOINT_LAG_SECONDS = 2


def wait_until(what: str, holds: Callable[[], object]) -> None:
    deadline = time.monotonic() + 120
    while not holds():
        assert time.monotonic() < deadline, f"timed out waiting until {what}"
        time.sleep(0.3)


def helm(values: Json, *arguments: str, chart: Path = CHART) -> str:
    with tempfile.NamedTemporaryFile("w") as file:
        json.dump(values, file)
        file.flush()
        return run("helm", *arguments, chart, "--namespace", NAMESPACE, "--values", file.name)


def render(values: Json, name: str = NAME, chart: Path = CHART) -> dict[tuple[str, str], Json]:
    """Returns the objects by kind and name."""
    text = helm(values, "template", name, chart=chart)
    return {(item["kind"], item["metadata"]["name"]): item for item in yaml.safe_load_all(text) if item}


def find(objects: dict[tuple[str, str], Json], kind: str) -> Json:
    """Returns the only object of a kind."""
    (item,) = (item for item in objects.values() if item["kind"] == kind)
    return item


def project(folder: Path, files: dict[str, str]) -> None:
    """Writes or updates a Secret or ConfigMap with the kubelet's symbolic links."""
    folder.mkdir(parents=True, exist_ok=True)
    version = Path(tempfile.mkdtemp(prefix="..", dir=folder))
    version.chmod(0o755)
    for name, text in files.items():
        (version / name).write_text(text)
        if not (folder / name).is_symlink():
            (folder / name).symlink_to(f"..data/{name}")
    (folder / "..data_tmp").symlink_to(version.name)
    (folder / "..data_tmp").replace(folder / "..data")


class Release:
    def __init__(self, program: Path, folder: Path, network: Network) -> None:
        self.program, self.folder, self.network = program, folder, network
        # The Services have only the first of the pods' IP versions.
        self.ip_versions: tuple[int, ...] = (4,)
        self.client_tls: ssl.SSLContext | None = None
        self.pods: dict[int, Pod] = {}
        self.values: Json = {}
        self._turns = itertools.count()

    def apply(self, **values: object) -> None:
        """Installs or upgrades. Running pods keep their specification."""
        self.values |= values
        self.objects = render(self.values)
        self.stateful_set: Json = self.objects["StatefulSet", NAME]["spec"]
        for (kind, name), item in self.objects.items():
            if kind == "ConfigMap":
                project(self.folder / kind / name, item["data"])
            # In a cluster, the chart looks up the Secret that it has generated.
            elif kind == "Secret" and not (self.folder / kind / name).exists():
                self.set_secret(name, {key: base64.b64decode(value).decode() for key, value in item["data"].items()})

    def check(self, **values: object) -> None:
        """Runs the hook of a revision with these values, in the network of the first pod."""
        template = find(render(self.values | values), "Job")["spec"]["template"]
        run(*self.pods[0].command_of(template["spec"]["containers"][0], self.volumes(0, template)))

    def set_secret(self, name: str, files: dict[str, str]) -> None:
        project(self.folder / "Secret" / name, files)

    def volumes(self, ordinal: int, template: Json) -> dict[str, Path]:
        """Returns the folders of a pod's volumes. A claim is an ext4 file system of the requested size."""
        spec, (claim,) = template["spec"], self.stateful_set["volumeClaimTemplates"]
        disk = self.folder / f"claim-{ordinal}"
        if not disk.is_mount():
            image = disk.with_suffix(".ext4")
            size = claim["spec"]["resources"]["requests"]["storage"].removesuffix("i")
            run("mkfs.ext4", "-q", "-E", "lazy_journal_init=1", image, size)
            run("mount", "-o", "loop,noinit_itable,X-mount.mkdir", image, disk)
            image.unlink()
            (disk / "tmp").mkdir()
        # At every start, because some storage drivers ignore fsGroupChangePolicy.
        for path in [disk, *disk.rglob("*")]:
            # The node may be running, if the volumes are for a hook.
            with contextlib.suppress(FileNotFoundError):
                os.chown(path, -1, spec["securityContext"]["fsGroup"])
                path.chmod(path.stat().st_mode | (0o2770 if path.is_dir() else 0o660))
        folders = {claim["metadata"]["name"]: disk}
        for volume in spec["volumes"]:
            if "secret" in volume:
                folder = self.folder / "Secret" / volume["secret"]["secretName"]
            elif "configMap" in volume:
                folder = self.folder / "ConfigMap" / volume["configMap"]["name"]
            else:
                folder = Path(tempfile.mkdtemp(prefix="downwardAPI-", dir=self.folder))
                folder.chmod(0o755)
                fields = {f"metadata.annotations['{key}']": text for key, text in template["metadata"]["annotations"].items()}
                project(folder, {item["path"]: fields[item["fieldRef"]["fieldPath"]] for item in volume["downwardAPI"]["items"]})
            folders[volume["name"]] = folder
        return folders

    def delete_claim(self, ordinal: int) -> None:
        run("umount", self.folder / f"claim-{ordinal}")

    def start(self, *ordinals: int) -> None:
        for ordinal in ordinals:
            assert ordinal < self.stateful_set["replicas"] and self.stateful_set["podManagementPolicy"] == "Parallel"
            self.pods[ordinal] = Pod(self, ordinal)

    def wait_ready(self) -> None:
        for pod in self.pods.values():
            wait_until(f"{pod.name} is ready", pod.check_ready)

    def delete(self, ordinal: int) -> None:
        self.pods[ordinal].terminate()
        self.kill(ordinal)

    def kill(self, *ordinals: int) -> None:
        for ordinal in ordinals:
            self.pods.pop(ordinal).remove()

    def restart(self, *ordinals: int) -> None:
        """Replaces one pod after another, as a rolling update does."""
        for ordinal in ordinals:
            self.delete(ordinal)
            self.start(ordinal)
            self.wait_ready()

    def close(self) -> None:
        self.kill(*self.pods)
        for disk in filter(Path.is_mount, self.folder.iterdir()):
            run("umount", disk)

    def connect(self) -> http.client.HTTPConnection:
        """Connects to the Service's next endpoint."""
        service = self.objects["Service", NAME]["spec"]
        endpoints = [pod for pod in list(self.pods.values()) if pod.is_endpoint(service)]
        assert endpoints, "the Service has no endpoints"
        pod, (port,) = endpoints[next(self._turns) % len(endpoints)], service["ports"]
        connection = http.client.HTTPConnection(SERVICE_HOST, port["port"])
        connection.sock = socket.create_connection((pod.address, pod.ports[port["targetPort"]]), timeout=60)
        if self.client_tls:
            connection.sock = self.client_tls.wrap_socket(connection.sock, server_hostname=SERVICE_HOST)
        return connection


class Pod:
    def __init__(self, release: Release, ordinal: int) -> None:
        self.name, self._network = f"{NAME}-{ordinal}", release.network
        template, headless = release.stateful_set["template"], release.stateful_set["serviceName"]
        self._labels, self._spec = template["metadata"]["labels"], template["spec"]
        self._container, *sidecars = self._spec["containers"]
        self.ports = {port["name"]: port["containerPort"] for port in self._container["ports"]}
        self._namespace, self._addresses = self._network.attach(release.ip_versions)
        self.address = self._addresses[0]
        self._dns_name = f"{self.name}.{headless}.{NAMESPACE}.svc.cluster.local"
        self._release = release
        self._volumes = release.volumes(ordinal, template)
        self._passes = {"startupProbe": False, "livenessProbe": True, "readinessProbe": False}
        self._deleted_at = math.inf
        if self.is_endpoint(release.objects["Service", headless]["spec"]):
            self._network.records[self._dns_name] = self.address
        self.log = release.folder / f"{self.name}.{self._namespace}.log"
        with self.log.open("w") as log:
            self.process, *self._sidecars = (
                subprocess.Popen(
                    self.command_of(container, self._volumes), stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True
                )
                for container in [self._container, *sidecars]
            )
        for kind in self._passes:
            threading.Thread(target=self._keep_probing, args=[kind], daemon=True).start()

    def _describe(self, container: Json, volumes: dict[str, Path]) -> Json:
        """Returns the argument of container.py."""
        assert self._spec["enableServiceLinks"] is False
        release = self._release
        mounts = [
            (volumes[mount["name"]] / mount.get("subPath", ""), mount["mountPath"], mount.get("readOnly"))
            for mount in container["volumeMounts"]
        ]
        hosts = ["127.0.0.1 localhost", "::1 localhost", *(f"{address} {self._dns_name} {self.name}" for address in self._addresses)]
        search = f"{NAMESPACE}.svc.cluster.local svc.cluster.local cluster.local"
        (release.folder / "image").mkdir(exist_ok=True)
        return {
            "root": release.folder / "image",
            "command": container["command"] + container["args"],
            "hostname": self.name,
            "mounts": [(release.program, "/opt/straightway", True), *mounts],
            "security": self._spec["securityContext"] | container["securityContext"],
            # The directory and STRAIGHTWAY_LISTEN are those of the Dockerfile.
            "directory": container.get("workingDir", "/var/lib/straightway"),
            "env": {"PATH": "/opt:/usr/bin:/bin", "STRAIGHTWAY_LISTEN": "0.0.0.0:8080"}
            | {"STATE_DIRECTORY": "/var/lib/straightway"}
            # The only variable without a value is the pod's name.
            | {variable["name"]: variable.get("value", self.name) for variable in container["env"]},
            "etc": {
                "hosts": "\n".join(hosts) + "\n",
                "nsswitch.conf": "hosts: files dns\n",
                "resolv.conf": f"nameserver {GATEWAY[release.ip_versions[0]]}\nsearch {search}\noptions ndots:5\n",
            },
        }

    def command_of(self, container: Json, volumes: dict[str, Path]) -> list[str]:
        enter = ["nsenter", f"--net=/run/netns/{self._namespace}", "unshare", "--mount", "--uts", "--pid", "--fork"]
        return [*enter, sys.executable, str(HERE / "container.py"), json.dumps(self._describe(container, volumes), default=str)]

    def exec(self, *command: str) -> str:
        return run(*self.command_of(self._container | {"command": list(command), "args": []}, self._volumes))

    def get(self, port: str, path: str, timeout: float = 60) -> tuple[int, str]:
        with contextlib.closing(http.client.HTTPConnection(self.address, self.ports[port], timeout=timeout)) as connection:
            connection.request("GET", path)
            response = connection.getresponse()
            return response.status, response.read().decode()

    def probe(self, kind: str) -> bool:
        probe = self._container[kind]
        try:
            if "exec" in probe:
                self.exec(*probe["exec"]["command"])
                return True
            return self.get(probe["httpGet"]["port"], probe["httpGet"]["path"], probe["timeoutSeconds"])[0] < 400
        except (OSError, RuntimeError, http.client.HTTPException):
            return False

    def _keep_probing(self, kind: str) -> None:
        probe, failures = self._container[kind], 0
        while self.process.poll() is None:
            if kind == "startupProbe" or self._passes["startupProbe"]:
                failures = 0 if self.probe(kind) else failures + 1
                if failures in (0, probe["failureThreshold"]):
                    self._passes[kind] = failures == 0
            if not self._passes["livenessProbe"]:
                self._signal(signal.SIGKILL)
            time.sleep(probe["periodSeconds"])

    def check_ready(self) -> bool:
        """Fails if Kubernetes would have had to restart the container."""
        assert self.process.poll() is None, f"{self.name} exited with {self.process.returncode}: {self.log.read_text()[-2000:]}"
        return self._passes["readinessProbe"]

    def is_endpoint(self, service: Json) -> bool:
        is_ready = self._passes["readinessProbe"] and time.monotonic() < self._deleted_at + ENDPOINT_LAG_SECONDS
        return bool(service["selector"].items() <= self._labels.items() and (is_ready or service.get("publishNotReadyAddresses")))

    def terminate(self) -> None:
        self._deleted_at = time.monotonic()
        self.exec(*self._container["lifecycle"]["preStop"]["exec"]["command"])
        self._signal(signal.SIGTERM)
        status = self.process.wait(self._deleted_at + self._spec["terminationGracePeriodSeconds"] - time.monotonic())
        assert status == 0, f"{self.name} exited with {status} after SIGTERM"
        assert all(sidecar.wait(60) == 0 for sidecar in self._sidecars)

    def remove(self) -> None:
        self._signal(signal.SIGKILL)
        for process in [self.process, *self._sidecars]:
            process.wait(60)
        self._network.records.pop(self._dns_name, None)
        self._network.detach(self._namespace)

    def _signal(self, number: int) -> None:
        """Signals each container's first process, which is the child of unshare."""
        for process in [self.process, *self._sidecars]:
            with contextlib.suppress(ProcessLookupError, RuntimeError):
                os.kill(int(run("pgrep", "--parent", str(process.pid))), number)
