#!/usr/bin/env python3
"""Tests the Helm chart, and runs its rendered pods as local processes. `cargo xtask test --chart` installs what that needs.

Usage, as root: run.py PROGRAM [ARGUMENTS OF UNITTEST, such as -k tls]
The pods' logs stay in target/chart.
"""

import contextlib
import json
import os
import shutil
import socket
import ssl
import sys
import threading
import time
import tomllib
import unittest
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import yaml
from containerd import Containerd  # noqa: F401 (unittest runs the classes of this module)
from hub import COMMIT, FILES, MODEL, Hub
from network import DNS_CACHE_SECONDS, GATEWAY, Network, run
from release import (
    CHART,
    NAME,
    SERVICE_HOST,
    Json,
    Release,
    find,
    helm,
    render,
    wait_until,
)
from upgrades import Upgrades  # noqa: F401

TOP = CHART.parents[2]
OPTIONS: Json = {
    "models": [f"huggingface:{MODEL}"],
    "containerd": {"enabled": True},
    "ingress": {"enabled": True, "host": "mirror.example"},
    "networkPolicy": {"enabled": True},
    "prometheusRule": {"enabled": True},
    "grafanaDashboard": {"enabled": True},
}
OTHER_VALUES: Json = {
    **OPTIONS,
    "replicaCount": 5,
    "auth": {"existingSecret": "auth"},
    "tls": {"existingSecret": "tls"},
    "secretMounts": ["hub"],
    "config": {"workers": 2},
    "service": {"type": "NodePort", "nodePort": 30080},
    "serviceMonitor": {"enabled": True, "labels": {"release": "prometheus"}},
    "podLabels": {"team": "ml"},
    "tolerations": [{"operator": "Exists"}],
}


def settings(values: Json) -> Json:
    annotations = render(values)["StatefulSet", NAME]["spec"]["template"]["metadata"]["annotations"]
    return tomllib.loads(annotations["straightway/config"], parse_float=str)


class Rendering(unittest.TestCase):
    def test_lint(self) -> None:
        for values in ({}, OTHER_VALUES, {"persistence": {"enabled": False}}):
            helm(values, "lint", "--strict")

    def test_the_chart_names_the_version_of_the_program(self) -> None:
        version = tomllib.loads((TOP / "Cargo.toml").read_text())["workspace"]["package"]["version"]
        self.assertEqual(yaml.safe_load((CHART / "Chart.yaml").read_text())["appVersion"], version)

    def test_wrong_values_are_refused(self) -> None:
        cases: list[tuple[Json, str]] = [
            ({"replicaCount": 0}, "replicaCount"),
            ({"replicaCount": 2}, "replicaCount"),
            ({"replicas": 3}, "replicas"),
            ({"persistence": {"size": "100GiB"}}, "size"),
            ({"terminationGracePeriodSeconds": 10}, "terminationGracePeriodSeconds"),
            ({"config": {"admin": ":8081"}}, "config.admin is managed by the chart"),
            ({"replicaCount": 3, "persistence": {"enabled": False}}, "a cluster needs persistence"),
            ({"ingress": {"enabled": True}}, "needs ingress.host"),
            ({"models": ["acme/model"]}, "models"),
            ({"models": ["huggingface:acme/model\n--keep=0"]}, "models"),
            ({"containerd": {"registries": ["../other"]}}, "registries"),
            ({"containerd": {"url": 'http://mirror.example"]'}}, "url"),
        ]
        for values, message in cases:
            with self.subTest(values), self.assertRaisesRegex(RuntimeError, message):
                render(values)

    def test_settings_keep_their_types(self) -> None:
        route = {"fill_connections": 4, "request_headers": {"x.y": 'é "1.0" <\\>\n'}}
        config = {"size": 10**12, "mirror": [], "http2": False, "memory": 0, "route": [route, route]}
        self.assertEqual(settings({"config": config}), config | {"host": [SERVICE_HOST]})

    def test_the_service_is_the_first_host(self) -> None:
        for hosts in (["a", "b"], "a,b"):
            self.assertEqual(settings({"config": {"host": hosts}})["host"], [SERVICE_HOST, "a", "b"])

    def test_the_first_host_has_the_port_of_the_service(self) -> None:
        self.assertEqual(settings({"tls": {"existingSecret": "tls"}})["host"], [f"{SERVICE_HOST}:8080"])
        self.assertEqual(settings({"service": {"port": 80}})["host"], [f"{SERVICE_HOST}:80"])

    def test_the_ingress_is_the_public_address_only_if_links_would_lack_tls(self) -> None:
        ingress = OPTIONS["ingress"] | {"tlsSecret": "tls"}
        cases: list[tuple[Json, str | None]] = [
            ({}, "https://mirror.example"),
            ({"config": {"public_url": "https://other.example"}}, "https://other.example"),
            ({"config": {"trust_proxy": ["192.0.2.1"]}}, None),
            ({"tls": {"existingSecret": "tls"}}, None),
            ({"ingress": OPTIONS["ingress"]}, None),
        ]
        for values, url in cases:
            self.assertEqual(settings({"ingress": ingress} | values).get("public_url"), url)

    def test_an_upgrade_changes_the_pods_and_no_immutable_field(self) -> None:
        before, same, after = (render(values)["StatefulSet", NAME]["spec"] for values in ({}, {}, OTHER_VALUES))
        self.assertEqual(before, same)
        self.assertEqual({key for key in after if before[key] != after[key]}, {"replicas", "template"})
        self.assertNotEqual(before["template"]["metadata"]["annotations"], after["template"]["metadata"]["annotations"])

    def test_the_longest_release_name_fits(self) -> None:
        for kind, name in render(OTHER_VALUES, "a" * 53):
            self.assertLessEqual(len(name), 52 if kind == "StatefulSet" else 63)

    def test_the_s3_port_is_open_only_on_request(self) -> None:
        for port in (0, 9000):
            objects = render({"service": {"s3Port": port}})
            (container,) = objects["StatefulSet", NAME]["spec"]["template"]["spec"]["containers"]
            self.assertEqual("--s3=:8085" in container["args"], port > 0)
            self.assertEqual({"name": "s3", "containerPort": 8085, "protocol": "TCP"} in container["ports"], port > 0)
            self.assertEqual({"name": "s3", "port": port, "targetPort": "s3"} in objects["Service", NAME]["spec"]["ports"], port > 0)

    def test_each_pod_is_scraped_once(self) -> None:
        objects = render(OTHER_VALUES)
        monitor = objects["ServiceMonitor", NAME]["spec"]
        labels = monitor["selector"]["matchLabels"].items()
        (service,) = (item for item in objects.values() if labels <= item["metadata"]["labels"].items())
        self.assertEqual([port["name"] for port in service["spec"]["ports"]], [monitor["endpoints"][0]["port"]])

    def test_reused_values_may_lack_the_newer_keys(self) -> None:
        defaults = yaml.safe_load((CHART / "values.yaml").read_text())
        # Helm removes the keys whose value is null.
        absent = dict.fromkeys([*OPTIONS, "check", "growFromOne", "scriptResources"])
        sparse = {key: dict.fromkeys(defaults[key]) | value if isinstance(value, dict) else value for key, value in OPTIONS.items()}
        for reused, fresh in ((absent, {}), (absent | sparse, OPTIONS)):
            self.assertEqual(*([item.get("spec") for item in render(values).values()] for values in (reused, fresh)))

    def test_the_pods_have_no_shared_settings_and_no_local_storage(self) -> None:
        volumes = render({})["StatefulSet", NAME]["spec"]["template"]["spec"]["volumes"]
        self.assertEqual({key for volume in volumes for key in volume}, {"name", "downwardAPI", "secret"})

    def test_the_check_precedes_upgrades_and_rollbacks(self) -> None:
        self.assertIn("hook: pre-rollback\n", helm({}, "template"))
        self.assertIn("hook: pre-rollback,pre-upgrade\n", helm({}, "template", "--is-upgrade"))
        self.assertIn("hook: pre-rollback,pre-upgrade\n", helm({"check": {"everySync": True}}, "template"))
        self.assertNotIn("helm.sh/hook", helm({"check": {"enabled": False}}, "template"))

    def test_the_service_selects_only_the_nodes(self) -> None:
        objects = render(OTHER_VALUES)
        selector = objects["Service", NAME]["spec"]["selector"].items()
        for kind in ("StatefulSet", "DaemonSet", "Job"):
            self.assertEqual(selector <= find(objects, kind)["spec"]["template"]["metadata"]["labels"].items(), kind == "StatefulSet")

    def test_the_ingress_and_the_policy_lead_to_the_data_port(self) -> None:
        peers = [{"ipBlock": {"cidr": "192.0.2.0/24"}}]
        for values in (OPTIONS, OTHER_VALUES):
            objects = render(values | {"networkPolicy": {"enabled": True, "clients": peers, "monitoring": peers}})
            (port,) = objects["Service", NAME]["spec"]["ports"]
            (path,) = objects["Ingress", NAME]["spec"]["rules"][0]["http"]["paths"]
            self.assertEqual(path["backend"]["service"], {"name": NAME, "port": {"name": port["name"]}})
            members, clients, monitoring = objects["NetworkPolicy", NAME]["spec"]["ingress"]
            self.assertEqual(members, {"from": [{"podSelector": {"matchLabels": objects["Service", NAME]["spec"]["selector"]}}]})
            target = objects["StatefulSet", NAME]["spec"]["template"]["spec"]["containers"][0]["ports"][0]
            self.assertIn({"port": target["containerPort"], "protocol": "TCP"}, clients["ports"])
            self.assertEqual(clients["from"], peers)
            hook_labels = find(objects, "Job")["spec"]["template"]["metadata"]["labels"]
            self.assertLessEqual(monitoring["from"][0]["podSelector"]["matchLabels"].items(), hook_labels.items())

    def test_the_alerts_and_the_dashboard_are_those_of_the_manual(self) -> None:
        objects = render(OPTIONS)
        advice = f"copy the file from docs to {CHART / 'files'}"
        self.assertEqual(objects["PrometheusRule", NAME]["spec"], yaml.safe_load((TOP / "docs/alerts.yml").read_text()), advice)
        dashboard = objects["ConfigMap", f"{NAME}-grafana"]["data"]["straightway.json"]
        self.assertEqual(json.loads(dashboard), json.loads((TOP / "docs/grafana.json").read_text()), advice)


class Running(unittest.TestCase):
    program: Path
    network: Network

    def setUp(self) -> None:
        folder = TOP / "target/chart" / self.id().rpartition(".")[2]
        shutil.rmtree(folder, ignore_errors=True)
        folder.mkdir(parents=True)
        self.hub, self.release = Hub(), Release(self.program, folder, self.network)
        self.addCleanup(self.hub.stop)
        self.addCleanup(self.release.close)
        self.pods = self.release.pods
        self.headers: dict[str, str] = {}

    def origin(self) -> str:
        host = GATEWAY[4] if 4 in self.release.ip_versions else f"[{GATEWAY[6]}]"
        return f"http://{host}:{self.hub.server_port}"

    def install(self, **values: object) -> None:
        self.release.apply(**{"config": {"mirror": [f"huggingface={self.origin()}"]}, "persistence": {"size": "2Gi"}, **values})

    def start(self, *ordinals: int) -> None:
        self.release.start(*ordinals)
        self.release.wait_ready()

    def keep_model_and_stop_hub(self) -> None:
        self.pods[0].exec("straightway", "warm", "--keep", "forever", f"huggingface:{MODEL}")
        self.hub.stop()
        self.pull()

    def get(self, path: str) -> bytes:
        with contextlib.closing(self.release.connect()) as connection:
            address = connection.sock.getpeername()[0]
            connection.request("GET", f"/huggingface/{path}", headers=self.headers)
            response = connection.getresponse()
            body = response.read()
        self.assertEqual(response.status, 200, f"{path} from {address} at {time.strftime('%X', time.gmtime())}: {body[:300]!r}")
        self.assertNotIn(address, str(response.headers), "clients must stay with the Service")
        return body

    def pull(self) -> None:
        """Gets each part of the model from every endpoint of the Service."""
        turns = range(len(self.pods))
        for _ in turns:
            self.assertEqual(json.loads(self.get(f"api/models/{MODEL}/revision/main"))["sha"], COMMIT)
        for name, body in FILES.items():
            for _ in turns:
                self.assertTrue(self.get(f"{MODEL}/resolve/{COMMIT}/{name}") == body, f"{name} has wrong bytes")

    @contextlib.contextmanager
    def pulling(self) -> Iterator[None]:
        """Pulls the model again and again, without retries."""
        done = threading.Event()

        def repeat() -> None:
            while not done.wait(0.2):
                self.pull()

        with ThreadPoolExecutor() as pool:
            pulls = pool.submit(repeat)
            try:
                yield
            finally:
                done.set()
            pulls.result()
        self.pull()

    def status(self, ordinal: int) -> Json:
        return dict(json.loads(self.pods[ordinal].exec("straightway", "cluster", "status", "--json")))

    def wait_for_one_healthy_cluster(self) -> None:
        """Waits until the pods are the only members, and the model has all its replicas."""

        def agree() -> bool:
            views = [self.status(ordinal) for ordinal in self.pods]
            return all(sorted(member["id"] for member in view["members"]) == sorted(view["node"] for view in views) for view in views)

        def is_replicated() -> bool:
            return all("\nstraightway_cache_keeps_short 0\n" in pod.get("monitor", "/metrics")[1] for pod in self.pods.values())

        wait_until("the pods agree on the members", agree)
        wait_until("no replica is missing", is_replicated)

    def assert_waiting(self, *ordinals: int) -> None:
        pods = [self.pods[ordinal] for ordinal in ordinals]
        wait_until("the pods have started", lambda: all(pod.check_ready() or pod.probe("startupProbe") for pod in pods))
        # No event shows that a cluster is not founded, so watch for longer than a founding takes.
        for _ in range(3 * DNS_CACHE_SECONDS):
            self.assertEqual([pod.name for pod in pods if pod.check_ready()], [])
            time.sleep(1)
        self.assertTrue(all(pod.probe("livenessProbe") for pod in pods))

    def issue_certificate(self) -> None:
        """Puts a certificate that names only the Service into the Secret, but not its authority."""
        ca, ca_key, cert, key = (self.release.folder / name for name in ("ca.crt", "ca.key", "tls.crt", "tls.key"))
        request = ["openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-days", "90"]
        if not ca.exists():
            run(*request, "-subj", "/CN=CA", "-keyout", ca_key, "-out", ca, "-addext", "keyUsage=critical,keyCertSign")
            self.release.client_tls = ssl.create_default_context(cafile=ca)
        extensions = ["-addext", "basicConstraints=CA:FALSE", "-addext", f"subjectAltName=DNS:{SERVICE_HOST}"]
        run(*request, "-subj", "/CN=mirror", "-keyout", key, "-out", cert, "-CA", ca, "-CAkey", ca_key, *extensions)
        self.release.set_secret("tls", {file.name: file.read_text() for file in (cert, key)})

    def serves_newest_certificate(self) -> bool:
        with contextlib.closing(self.release.connect()) as connection:
            assert isinstance(connection.sock, ssl.SSLSocket)
            return connection.sock.getpeercert(True) == ssl.PEM_cert_to_DER_cert((self.release.folder / "tls.crt").read_text())

    def test_one_node_with_the_default_volume(self) -> None:
        self.install(persistence={})
        self.start(0)
        self.keep_model_and_stop_hub()
        self.pods[0].exec("sh", "-c", "straightway export --partial huggingface: -o - >/tmp/bundle.tar")
        self.pods[0].exec("straightway", "rm", f"huggingface:{MODEL}")
        self.pods[0].exec("sh", "-c", "cat /tmp/bundle.tar | straightway import --keep forever -")
        self.release.restart(0)
        self.pull()
        with self.assertRaises(ConnectionRefusedError, msg="other pods can reach the admin listener"):
            socket.create_connection((self.pods[0].address, 8081), timeout=60)

    def test_a_wrong_setting_is_refused_and_spares_the_old_revision(self) -> None:
        self.install()
        self.start(0)
        self.release.check()
        wrong = self.release.values["config"] | {"max_objekt": "1GiB"}
        self.assertRaisesRegex(RuntimeError, "max_objekt", self.release.check, config=wrong)
        revision = self.release.stateful_set
        self.release.apply(config=wrong, persistence={"size": "9Gi"})
        self.release.stateful_set = revision
        self.release.restart(0)
        self.pull()

    def test_the_cache_keeps_its_size_and_its_model_after_a_rollback(self) -> None:
        self.install(persistence={"size": "1Gi"})
        config = self.release.values["config"]
        self.start(0)
        self.keep_model_and_stop_hub()
        for size in ("0.5G", "520 MB", None):
            self.release.apply(config=config | {"size": size})
            self.release.restart(0)
            self.assertEqual((self.release.folder / "claim-0/straightway.cache").stat().st_size, 512 << 20)
        self.pull()

    def test_a_listed_model_is_kept_although_another_one_fails(self) -> None:
        missing = "huggingface:acme/missing"
        self.install(models=[missing])
        self.start(0)
        wait_until("the model has failed", lambda: "trying the failed models again" in self.pods[0].log.read_text())
        revision = self.release.stateful_set
        self.release.apply(models=[missing, {"name": f"huggingface:{MODEL}", "include": ["*"], "exclude": ["it's $(no) `file`; \""]}])
        self.assertEqual(self.release.stateful_set, revision)
        wait_until("the model is kept", lambda: "forever" in self.pods[0].exec("straightway", "ls", "huggingface:"))
        self.hub.stop()
        self.release.restart(0)
        self.pull()

    def test_one_node_with_the_secrets_of_the_guide(self) -> None:
        blocks = (TOP / "docs/guides/kubernetes.md").read_text().split("```")
        (values,) = (yaml.safe_load(block.removeprefix("yaml")) for block in blocks if block.startswith("yaml\n# values.yaml"))
        values["config"]["mirror"] = [f"{kind}={self.origin()}" for kind in values["config"]["mirror"]]
        for route in values["config"]["route"]:
            route["origin"] = self.origin()
        self.hub.token, self.headers = "of-the-hub", {"Authorization": "Bearer of-the-team"}
        self.release.set_secret(values["auth"]["existingSecret"], {"token": "of-the-admin"})
        self.release.set_secret(values["secretMounts"][0], {"hub": "of-the-hub", "team": "of-the-team"})
        self.issue_certificate()
        self.install(**values | {"tls": {"existingSecret": "tls"}, "persistence": {"size": "1Gi"}})
        self.start(0)
        self.keep_model_and_stop_hub()
        self.release.check()
        self.headers = {}
        self.assertRaisesRegex(AssertionError, "401", self.pull)

    def test_a_model_is_served_through_restarts_and_a_lost_volume(self) -> None:
        self.install(replicaCount=3)
        self.release.start(2, 1)
        self.assert_waiting(2, 1)
        self.start(0)
        self.keep_model_and_stop_hub()
        with self.pulling():
            self.release.restart(2, 1, 0)
            self.release.delete(0)
            self.release.delete_claim(0)
            self.start(0)
            # A drain goes on as soon as the pod is ready. The purge needs a majority, so the new member must vote.
            self.release.delete(1)
            self.pods[0].exec("straightway", "purge", "--tag", "unused")
            self.start(1)
        self.wait_for_one_healthy_cluster()

    def test_all_pods_move_at_once_and_an_empty_one_founds_no_second_cluster(self) -> None:
        self.install(replicaCount=3)
        self.release.start(0, 1)
        self.assert_waiting(0, 1)
        self.start(2)
        self.keep_model_and_stop_hub()
        self.release.kill(0, 1, 2)
        self.start(1, 2, 0)
        self.pull()
        self.release.kill(0, 1, 2)
        self.release.delete_claim(0)
        self.release.start(0)
        self.assert_waiting(0)
        self.start(1, 2)
        with self.pulling():
            self.wait_for_one_healthy_cluster()
            self.release.restart(2)

    def test_a_wrong_secret_is_refused_until_all_members_have_it(self) -> None:
        self.release.ip_versions = (4, 6)
        self.release.set_secret("old", {"token": "admin", "cluster-secret": "o" * 32})
        self.release.set_secret("new", {"token": "admin", "cluster-secret": "n" * 32})
        self.install(replicaCount=3, auth={"existingSecret": "old"})
        self.start(1, 0, 2)
        self.keep_model_and_stop_hub()
        self.release.apply(replicaCount=4, auth={"existingSecret": "new"})
        self.release.start(3)
        self.assertEqual(self.pods[3].process.wait(120), 1)
        self.assertRegex(self.pods[3].log.read_text(), "(?s)error:.*cluster secret")
        self.release.kill(3)
        with self.pulling():
            self.release.restart(2, 1, 0)
            self.start(3)
        self.wait_for_one_healthy_cluster()

    def test_a_new_release_continues_with_the_old_claims(self) -> None:
        self.install(replicaCount=3)
        self.start(0, 2, 1)
        self.keep_model_and_stop_hub()
        with ThreadPoolExecutor() as pool:
            list(pool.map(self.release.delete, range(3)))
        shutil.rmtree(self.release.folder / "Secret")
        self.install(replicaCount=3)
        self.start(0, 1, 2)
        self.pull()
        self.wait_for_one_healthy_cluster()

    def test_the_last_volume_brings_the_model_into_a_new_cluster(self) -> None:
        self.install(replicaCount=3)
        self.start(0, 1, 2)
        self.keep_model_and_stop_hub()
        self.release.kill(0, 1)
        for ordinal in (0, 1):
            self.release.delete_claim(ordinal)
            self.release.start(ordinal)
        self.assert_waiting(0, 1)
        self.pods[2].exec("rm", "-r", "/var/lib/straightway/straightway.data")
        self.release.restart(2)
        self.pull()
        self.wait_for_one_healthy_cluster()

    def test_tls_on_ipv6_with_a_renewed_certificate(self) -> None:
        self.release.ip_versions = (6,)
        self.issue_certificate()
        self.install(replicaCount=3, tls={"existingSecret": "tls"})
        self.start(2, 0, 1)
        self.keep_model_and_stop_hub()
        self.issue_certificate()
        wait_until("all pods have the new certificate", lambda: all(self.serves_newest_certificate() for _ in self.pods))
        for pod in self.pods.values():
            pod.exec("straightway", "export", f"huggingface:{MODEL}", "-o", "/tmp/bundle.tar")
            self.assertNotIn("ERROR", pod.log.read_text())
        with self.pulling():
            self.release.delete(1)
            self.release.delete_claim(1)
            self.start(1)
            self.wait_for_one_healthy_cluster()

    def test_an_upgrade_switches_tls_on(self) -> None:
        self.install(replicaCount=3)
        self.start(0, 1, 2)
        self.keep_model_and_stop_hub()
        self.issue_certificate()
        self.release.apply(tls={"existingSecret": "tls"})
        self.release.restart(2, 1, 0)
        self.pull()
        self.wait_for_one_healthy_cluster()

    def test_growing_from_one_to_three_to_five_and_shrinking(self) -> None:
        self.install()
        self.start(0)
        self.keep_model_and_stop_hub()
        self.release.apply(replicaCount=3, growFromOne=True)
        self.release.start(1)
        self.assert_waiting(1)
        self.release.check(replicaCount=1)
        # Kubernetes replaces the first pod only when the others are ready.
        self.start(2)
        self.release.restart(0)
        wait_until("all pods serve", lambda: all(pod.get("monitor", "/health/ready")[0] == 200 for pod in self.pods.values()))
        self.assertRaisesRegex(RuntimeError, "is a member", self.release.check, replicaCount=1)
        with self.pulling():
            self.wait_for_one_healthy_cluster()
            self.release.apply(replicaCount=5, growFromOne=False)
            self.start(3, 4)
            self.release.restart(2, 1, 0)
            self.wait_for_one_healthy_cluster()
        self.assertRaisesRegex(RuntimeError, "is a member", self.release.check, replicaCount=3)
        for ordinal in (4, 3):
            self.pods[0].exec("straightway", "cluster", "remove", str(self.status(ordinal)["node"]))
            self.assertEqual(self.pods[ordinal].process.wait(120), 1)
            # Kubernetes restarts it, and it must not join again.
            self.release.kill(ordinal)
            self.release.start(ordinal)
            self.assertEqual(self.pods[ordinal].process.wait(120), 1)
            self.release.kill(ordinal)
        self.release.check(replicaCount=3)
        self.release.apply(replicaCount=3)
        with self.pulling():
            self.release.restart(2, 1, 0)
        self.wait_for_one_healthy_cluster()


def main() -> None:
    if len(sys.argv) < 2 or os.geteuid() != 0:
        sys.exit(__doc__)
    if sys.argv[1] != "--isolated":
        # All processes, mounts and links end with these namespaces, however the test ends.
        unshare = ["unshare", "--net", "--pid", "--mount-proc", "--kill-child"]
        os.execvp("unshare", [*unshare, sys.executable, "-B", __file__, "--isolated", *sys.argv[1:]])
    os.umask(0o022)
    run("mount", "-t", "tmpfs", "run", "/run")
    Running.program, Running.network = Path(sys.argv[2]).resolve(strict=True), Network()
    unittest.main(argv=[sys.argv[0], *sys.argv[3:]], verbosity=2)


if __name__ == "__main__":
    main()
