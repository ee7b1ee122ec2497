"""The installs. Each takes the URL of a server and a token, which may be empty, and returns its seconds."""

import os
import re
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory

from fleet import Fleet
from front import Front, Request
from prepare import QUIET, once
from programs import program, python
from projects import IMAGE, MODEL, PYTHON, normalized, python_project, web_project
from rig import FILES, ORIGIN, TRUST, address, run
from servers import files_url
from services import stand_in

#: The rate of one connection at a service that limits it.
LIMITED_BYTES_PER_SECOND = 25_000_000

Install = Callable[[str, str], float]


@dataclass(frozen=True)
class Part:
    title: str
    kind: str
    #: The rival besides nginx.
    rival: str | None
    #: This and `prepare_fleet` must be called while no stand-in runs, because they may start one.
    prepare: Callable[[], Install]
    prepare_fleet: Callable[[], Fleet] | None = None
    is_slow: bool = False
    #: Whether the service limits each connection.
    is_limited: bool = False


@contextmanager
def new_machine(files: dict[str, str]) -> Iterator[Path]:
    """A project's folder. It is in memory, so that client and mirror do not share a disk."""
    with TemporaryDirectory(prefix="straightway-bench-", dir="/dev/shm") as folder:
        for name, text in files.items():
            Path(folder, name).write_text(text)
        yield Path(folder)


def timed(folder: Path, *command: str | Path, **variables: str) -> float:
    """Runs a client with an empty cache, and with none of the caller's settings."""
    variables |= {**QUIET, **TRUST, "PATH": os.environ["PATH"], "HOME": f"{folder}/home", "LANG": "C.UTF-8"}
    start = time.monotonic()
    run(*command, cwd=folder, env=variables)
    return time.monotonic() - start


def javascript(client: str, verb: str, url: str, token: str) -> float:
    files = {"package.json": web_project().manifest, ".npmrc": f"registry={url}/\nfetch-retries=0\nnoproxy=127.0.0.1\n"}
    if token:
        files[".npmrc"] += f"//{address(url)}/:_authToken={token}\n"
    if verb == "ci":
        files["package-lock.json"] = web_project().lock.replace(ORIGIN, url)
    with new_machine(files) as folder:
        return timed(folder, program(client), verb)


def index_url(url: str) -> str:
    return f"{url}/" if url.endswith("/index") else f"{url}/simple/"


def pip(url: str, _token: str) -> float:
    flags = ["--quiet", "--no-compile", "--only-binary=:all:", "--target=packages", "--retries=0", "--timeout=300"]
    with new_machine({}) as folder:
        return timed(folder, program("pip"), "install", *flags, f"--index-url={index_url(url)}", *PYTHON)


def uv(folder: Path, url: str, *arguments: str) -> float:
    (folder / "pyproject.toml").write_text(python_project().manifest)
    flags = [f"--python={python()}", "--no-python-downloads", f"--default-index={index_url(url)}"]
    return timed(folder, program("uv"), *arguments, *flags, UV_HTTP_RETRIES="0", UV_HTTP_TIMEOUT="300")


@once
def uv_lock(_folder: Path) -> str:
    with closing(Front(stand_in("pypi"))), new_machine({}) as folder:
        uv(folder, ORIGIN, "lock")
        return (folder / "uv.lock").read_text()


def with_links_of(url: str, lock: str) -> str:
    """The lock as if it had been made through this server, whose cache must stay cold."""
    if url.endswith("/index"):  # proxpi
        link = rf'{FILES}/[^"]+/(?P<file>(?P<name>[^-"/]+)-[^"/]+")'
        return re.sub(link, lambda found: f"{url}/{normalized(found['name'])}/{found['file']}", lock)
    return lock.replace(FILES, files_url(url))


def uv_frozen(lock: str, url: str, _token: str) -> float:
    with new_machine({"uv.lock": with_links_of(url, lock)}) as folder:
        return uv(folder, url, "sync", "--frozen")


def uv_sync(url: str, _token: str) -> float:
    with new_machine({}) as folder:
        return uv(folder, url, "sync")


def hf(url: str, token: str) -> float:
    variables = {"HF_HUB_DISABLE_XET": "1", "HF_HUB_ETAG_TIMEOUT": "120", "HF_HUB_DOWNLOAD_TIMEOUT": "120"}
    with new_machine({}) as folder:
        return timed(folder, program("hf"), "download", "--quiet", MODEL, HF_ENDPOINT=url, HF_TOKEN=token, **variables)


def skopeo(url: str, _token: str) -> float:
    flags = ["--insecure-policy", "--override-arch=amd64"]
    with new_machine({}) as folder:
        return timed(folder, "skopeo", "copy", *flags, f"docker://{address(url)}/{IMAGE}:1", "oci:image:1")


@once
def recording(_folder: Path, part: str) -> list[Request]:
    """The requests of a part's real client."""
    install = PARTS[part].prepare()
    with closing(Front(stand_in(PARTS[part].kind))) as front:
        install(ORIGIN, "")
        return front.requests


LIMIT = f"{LIMITED_BYTES_PER_SECOND // 1_000_000} MB/s a connection"
PARTS = {
    "npm-ci": Part(
        "npm ci",
        "npm",
        "verdaccio",
        lambda: partial(javascript, "npm", "ci"),
        lambda: Fleet(recording("npm-ci"), parallel=15, uses_http2=False),
    ),
    "pnpm-install": Part("pnpm install, no lock", "npm", "verdaccio", lambda: partial(javascript, "pnpm", "install")),
    "uv-frozen": Part("uv sync, with a lock", "pypi", "proxpi", lambda: partial(uv_frozen, uv_lock())),
    "uv-sync": Part(
        "uv sync, no lock",
        "pypi",
        "proxpi",
        lambda: uv_sync,
        lambda: Fleet(recording("uv-sync"), parallel=50, uses_http2=True),
    ),
    "pip": Part("pip install", "pypi", "proxpi", lambda: pip, is_slow=True),
    "hf": Part("hf download", "huggingface", "olah", lambda: hf),
    "hf-limited": Part(f"hf download, {LIMIT}", "huggingface", None, lambda: hf, is_limited=True),
    "skopeo": Part("skopeo copy", "docker", "distribution", lambda: skopeo),
    "skopeo-limited": Part(f"skopeo copy, {LIMIT}", "docker", None, lambda: skopeo, is_limited=True),
}
