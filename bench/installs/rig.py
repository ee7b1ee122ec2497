"""The folders and the addresses of a run."""

import contextlib
import fcntl
import shutil
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path

TOP = Path(__file__).resolve().parents[2]
RESULTS = TOP / "bench/target/installs"
DATA = RESULTS / "prepared"
SCRATCH = TOP / "bench/target/scratch/files"
NEEDED_GIB = 6

# The ports are fixed, because documents with links are compressed beforehand.
ORIGIN_PORT = 8000
FILES_PORT = 8001
MIRROR_PORT = 8100
ORIGIN = f"https://127.0.0.1:{ORIGIN_PORT}"
FILES = f"https://127.0.0.1:{FILES_PORT}"
MIRROR = f"https://127.0.0.1:{MIRROR_PORT}"
MIRROR_FILES = f"https://127.0.0.1:{MIRROR_PORT + 1}"

NIGHT_SECONDS = 14 * 3600

AUTHORITY = SCRATCH / "authority.pem"
CERTIFICATE = SCRATCH / "certificate.pem"
KEY = SCRATCH / "key.pem"
#: The variables by which clients and mirrors trust the run's servers.
TRUST = dict.fromkeys(["SSL_CERT_FILE", "REQUESTS_CA_BUNDLE", "npm_config_cafile"], str(AUTHORITY))


class Failure(Exception):
    """An error whose message needs no traceback."""


def run_main(main: Callable[[], None]) -> None:
    """Runs a benchmark. SIGTERM acts like Ctrl-C, so that servers and files are removed."""
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        main()
    except Failure as error:
        sys.exit(f"error: {error}")
    except KeyboardInterrupt:
        sys.exit("interrupted")


def run(*command: str | Path, cwd: Path = TOP, env: Mapping[str, str] | None = None) -> bytes:
    """The output of a command, which must succeed."""
    try:
        result = subprocess.run(command, cwd=cwd, env=env, input=b"", capture_output=True, timeout=1200, check=False)
    except (OSError, subprocess.TimeoutExpired) as error:
        raise Failure(str(error)) from error
    if result.returncode:
        output = (result.stdout + result.stderr)[-1500:].decode(errors="replace")
        raise Failure(f"{command[0]} has failed:\n{output}")
    return result.stdout


def address(url: str) -> str:
    return url.removeprefix("https://")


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
