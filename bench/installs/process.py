"""A server's processes, with their folder, their time of day and their CPU time."""

import contextlib
import os
import re
import shutil
import signal
import struct
import subprocess
import time
from pathlib import Path
from string import Template

import rig
from programs import wall_clock
from rig import NIGHT_SECONDS, SCRATCH, TRUST, Failure, address, make_empty

START_SECONDS = 180


class Process:
    def __init__(self, name: str, port: int) -> None:
        self.port = port
        self.child: subprocess.Popen[bytes] | None = None
        self.folder = SCRATCH / name
        make_empty(self.folder)
        self.clock = self.write("clock", "\0" * 8)
        self.log = self.write("log", "")

    def write(self, name: str, text: str) -> Path:
        path = self.folder / name
        path.write_text(text)
        return path

    def start(self, *command: str | Path, ready: str = "", **variables: str) -> None:
        """Returns when the server listens, and has printed `ready`."""
        variables |= {
            **TRUST,
            "PATH": os.environ["PATH"],
            "HOME": str(self.folder),
            "LD_PRELOAD": str(wall_clock()),
            "WALL_CLOCK": str(self.clock),
        }
        # The server also ends if this program is killed.
        command = ("setpriv", "--pdeathsig=TERM", *command)
        with self.log.open("w") as log:
            self.child = subprocess.Popen(
                command,
                cwd=self.folder,
                env=variables,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )
        deadline = time.monotonic() + START_SECONDS
        while not (is_listening(self.port) and ready in self.log.read_text()):
            if self.child.poll() is not None or time.monotonic() > deadline:
                raise Failure(f"the {self.folder.name} does not start:\n{self.log.read_text()[-1500:]}")
            time.sleep(0.05)

    def start_nginx(self, template: str, **values: str) -> None:
        """Fills in `values`, and the addresses and files of the run."""
        values |= {name: address(getattr(rig, name)) for name in ("ORIGIN", "FILES", "MIRROR", "MIRROR_FILES")}
        values |= {name: str(getattr(rig, name)) for name in ("AUTHORITY", "CERTIFICATE", "KEY")}
        settings = Template(Path(__file__).with_name(template).read_text()).safe_substitute(values)
        self.start("nginx", "-p", self.folder, "-e", "stderr", "-c", self.write("nginx.conf", settings))

    def pass_night(self) -> None:
        with self.clock.open("r+b") as clock:
            clock.write(struct.pack("q", NIGHT_SECONDS))

    def cpu_seconds(self) -> float:
        return tree_seconds(self.child.pid) if self.child else 0

    def anonymous_bytes(self) -> int:
        """The resident memory of the first process, without the pages of files."""
        status = Path(f"/proc/{self.child.pid}/status").read_text() if self.child else ""
        found = re.search(r"RssAnon:\s*(\d+)", status)
        if not found:
            raise Failure(f"{self.folder.name} has ended:\n{self.log.read_text()[-1500:]}")
        return int(found[1]) << 10

    def close(self) -> None:
        if self.child:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(self.child.pid, signal.SIGKILL)
            self.child.wait()
        # Workers may hold the port for a moment longer than their master.
        deadline = time.monotonic() + 10
        while is_listening(self.port) and time.monotonic() < deadline:
            time.sleep(0.05)
        shutil.rmtree(self.folder, ignore_errors=True)


def is_listening(port: int) -> bool:
    return f":{port:04X} 00000000:0000 0A" in Path("/proc/net/tcp").read_text()


def tree_seconds(pid: int) -> float:
    """The CPU time of a process and of all below it."""
    seconds = 0.0
    with contextlib.suppress(OSError):
        seconds += time.clock_gettime(~pid << 3 | 2)  # The id of clock_getcpuclockid(3).
        for children in Path(f"/proc/{pid}/task").glob("*/children"):
            seconds += sum(tree_seconds(int(child)) for child in children.read_text().split())
    return seconds
