"""Runs the DaemonSet's command on a folder with an operator's files."""

import contextlib
import os
import signal
import subprocess
import tempfile
import tomllib
import unittest
from collections.abc import Iterator
from pathlib import Path

from release import Json, find, render, wait_until

MIRROR = "http://10.96.0.50:8080"
OTHER = "https://other.example"
EDITED = {
    "hosts.example/hosts.toml": f"""# 100% \\n $HOME *\nclient = [\n  ["a.cert", "a.key"],\n]\n\n  [ host.'{OTHER}' ]\nca = "ca.crt"\n\n""",
    "server.example:5000/hosts.toml": 'server = "http://server.example:5000"',
    "windows.example/hosts.toml": f'[host]\r\n[host."{OTHER}"]\r\n',
}
UNTOUCHED = {
    "certificates.example/ca.crt": "certificate",
    "by-hand.example/hosts.toml": f'[host."{MIRROR}"]\n',
    "inline.example/hosts.toml": f'host = {{ "{OTHER}" = {{}} }}\n',
}


class Containerd(unittest.TestCase):
    def setUp(self) -> None:
        self.folder = Path(self.enterContext(tempfile.TemporaryDirectory())) / "certs.d"
        for name, text in (EDITED | UNTOUCHED).items():
            self.write(name, text)
        (self.folder / "link.example").mkdir()
        (self.folder / "link.example/hosts.toml").symlink_to("../hosts.example/hosts.toml")

    def write(self, name: str, text: str) -> None:
        path = self.folder / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
        path.chmod(0o600)

    def read(self, name: str) -> Json:
        return tomllib.loads((self.folder / name).read_text())

    def snapshot(self) -> dict[Path, object]:
        return {path: (path.lstat().st_mode, path.is_file() and path.read_bytes()) for path in self.folder.rglob("*")}

    @contextlib.contextmanager
    def running(self, address: str = "10.96.0.50", stop: int = signal.SIGTERM, **values: object) -> Iterator[None]:
        objects = render({"containerd": {"enabled": True, "configPath": str(self.folder), **values}})
        (container,) = find(objects, "DaemonSet")["spec"]["template"]["spec"]["containers"]
        env = {variable["name"]: variable["value"] for variable in container["env"]} | {"STRAIGHTWAY_SERVICE_HOST": address}
        log = self.folder.with_name("log")
        with log.open("w") as file:
            process = subprocess.Popen(container["command"] + container["args"], env=env, stdout=file, start_new_session=True)
        try:
            wait_until("the files are written", lambda: "the mirror is" in log.read_text() or process.poll() is not None)
            yield
            process.send_signal(stop)
            self.assertEqual(process.wait(120), 0 if stop == signal.SIGTERM else -stop)
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)

    def test_the_mirror_comes_first_and_the_files_are_restored(self) -> None:
        before = self.snapshot()
        with self.running():
            for name, text in (EDITED | {"_default/hosts.toml": "", "docker.io/hosts.toml": ""}).items():
                settings = self.read(name)
                self.assertEqual(next(iter(settings["host"])), MIRROR)
                self.assertEqual(settings["host"].pop(MIRROR), {"capabilities": ["pull", "resolve"]})
                self.assertEqual(settings, {"host": {}} | tomllib.loads(text))
            for name, text in UNTOUCHED.items():
                self.assertEqual([path.read_text() for path in (self.folder / name).parent.iterdir()], [text])
        self.assertEqual(self.snapshot(), before)

    def test_the_next_pod_removes_the_lines_of_a_killed_one(self) -> None:
        before = self.snapshot()
        with self.running(stop=signal.SIGKILL, url="https://mirror.example", ca="authority", registries=["old.example"]):
            self.assertEqual(Path(self.read("old.example/hosts.toml")["host"]["https://mirror.example"]["ca"]).read_text(), "authority\n")
        with self.running(address="fd00::50"):
            self.assertEqual(list(self.read("hosts.example/hosts.toml")["host"]), ["http://[fd00::50]:8080", OTHER])
        self.assertEqual(self.snapshot(), before)

    def test_the_default_and_the_later_edits_of_the_operator_stay(self) -> None:
        name = "_default/hosts.toml"
        self.write(name, f'[host."{OTHER}"]\n')
        with self.running():
            self.assertFalse((self.folder / "docker.io").exists())
            self.write(name, (self.folder / name).read_text() + "skip_verify = true\n")
        self.assertEqual(self.read(name), {"host": {OTHER: {"skip_verify": True}}})
