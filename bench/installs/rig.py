"""The folders, the addresses and the network of a run."""

import contextlib
import ctypes
import fcntl
import shutil
import subprocess
from collections.abc import Iterator, Mapping
from pathlib import Path

TOP = Path(__file__).resolve().parents[2]
RESULTS = TOP / "bench/target/installs"
DATA = RESULTS / "data"
SCRATCH = TOP / "bench/target/scratch/files"
NEEDED_GIB = 6

# The ports are fixed, because documents with links are compressed beforehand.
ORIGIN_PORT = 8000
FILES_PORT = 8001
MIRROR_PORT = 8100
ORIGIN = f"http://127.0.0.1:{ORIGIN_PORT}"
FILES = f"http://127.0.0.1:{FILES_PORT}"
MIRROR = f"http://127.0.0.1:{MIRROR_PORT}"
MIRROR_FILES = f"http://127.0.0.1:{MIRROR_PORT + 1}"

NIGHT_SECONDS = 14 * 3600
CLONE_NEWNET = 0x4000_0000


class Failure(Exception):
    """An error whose message needs no traceback."""


def run(*command: str | Path, cwd: Path = TOP, env: Mapping[str, str] | None = None) -> bytes:
    """The output of a command, which must succeed."""
    try:
        result = subprocess.run(command, cwd=cwd, env=env, input=b"", capture_output=True, timeout=1200)
    except (OSError, subprocess.TimeoutExpired) as error:
        raise Failure(str(error)) from error
    if result.returncode:
        output = (result.stdout + result.stderr)[-1500:].decode(errors="replace")
        raise Failure(f"{command[0]} has failed:\n{output}")
    return result.stdout


def make_empty(folder: Path) -> None:
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir(parents=True)


@contextlib.contextmanager
def claim_scratch() -> Iterator[None]:
    """Holds the lock of `bench/servers/src/scratch.rs`, and clears the files of a killed run."""
    SCRATCH.mkdir(parents=True, exist_ok=True)
    with (SCRATCH.parent / "lock").open("w") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise Failure(f"another benchmark uses {SCRATCH.parent}; wait for its end") from None
        make_empty(SCRATCH)
        if shutil.disk_usage(SCRATCH).free < NEEDED_GIB << 30:
            raise Failure(f"this benchmark needs {NEEDED_GIB} GiB in {SCRATCH}; make room")
        yield


def leave_network() -> None:
    """Moves into a namespace that has only loopback. There, the two ports of a mirror send at the rate of a LAN."""
    if ctypes.CDLL(None).unshare(CLONE_NEWNET):
        raise Failure("cannot make a network namespace; run this as root, with CAP_SYS_ADMIN")
    for command in (
        "ip link set lo up",
        "tc qdisc add dev lo root handle 1: htb",
        "tc class add dev lo parent 1: classid 1:1 htb rate 1gbit burst 256k cburst 256k quantum 65536",
        f"tc filter add dev lo parent 1: protocol ip u32 match ip sport {MIRROR_PORT} 0xfffe flowid 1:1",
    ):
        run(*command.split())
