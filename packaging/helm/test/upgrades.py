"""Renders upgrades, with a copy of the chart whose `lookup` reads the installed objects from the values."""

import re
import shutil
import tempfile
import unittest
from pathlib import Path

from release import CHART, NAME, Json, render

SECRET = ("Secret", f"{NAME}-auth")


class Upgrades(unittest.TestCase):
    def setUp(self) -> None:
        self.chart = shutil.copytree(CHART, Path(self.enterContext(tempfile.TemporaryDirectory())) / NAME)
        for path in (self.chart / "templates").iterdir():
            path.write_text(re.sub(r'lookup "\S+" "(\w+)" \.Release\.Namespace', r"index .Values.global.\1", path.read_text()))

    def install(self, **values: object) -> None:
        self.installed = render(values)
        self.installed["Pod", f"{NAME}-0"] = self.installed["StatefulSet", NAME]["spec"]["template"]
        self.installed[SECRET]["metadata"]["annotations"] = {"meta.helm.sh/release-name": NAME}

    def upgrade(self, **values: object) -> dict[tuple[str, str], Json]:
        return render(values | {"global": {kind: {name: item} for (kind, name), item in self.installed.items()}}, chart=self.chart)

    def test_old_pods_keep_their_settings_and_their_secret(self) -> None:
        self.install()
        upgraded = self.upgrade(config={"workers": 2}, auth={"existingSecret": "other"})
        for key in (SECRET, ("ConfigMap", NAME)):
            self.assertEqual(upgraded[key]["data"], self.installed[key]["data"])

    def test_a_secret_of_the_operator_is_not_taken_over(self) -> None:
        self.install()
        self.installed[SECRET]["metadata"] = {}
        self.assertNotIn(SECRET, self.upgrade(auth={"existingSecret": SECRET[1]}))

    def test_changes_of_the_claims_are_refused(self) -> None:
        self.install(persistence={"size": "1Ti"})
        self.upgrade(persistence={"size": "1024Gi"})
        for key, value in {"size": "2Ti", "enabled": False, "storageClass": "fast"}.items():
            self.assertRaisesRegex(RuntimeError, f"change of persistence.{key}", self.upgrade, persistence={"size": "1Ti", key: value})
        self.install(persistence={"enabled": False})
        self.upgrade(persistence={"enabled": False, "size": "1Gi"})

    def test_a_cluster_does_not_become_a_single_node(self) -> None:
        self.install(replicaCount=3)
        self.assertRaisesRegex(RuntimeError, "cannot become a single node", self.upgrade)

    def test_only_growing_from_one_pod_changes_the_probe(self) -> None:
        for before, after, kind in ((1, 1, "httpGet"), (1, 3, "exec"), (3, 5, "httpGet")):
            self.install(replicaCount=before)
            (container,) = self.upgrade(replicaCount=after)["StatefulSet", NAME]["spec"]["template"]["spec"]["containers"]
            self.assertEqual(container["readinessProbe"].keys() & {"httpGet", "exec"}, {kind})
