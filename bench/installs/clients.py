"""The installs. Each takes the URL of a server and a token, which may be empty, and returns its seconds."""

import os
import pickle
import re
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory

from distance import Link
from prepare import QUIET, once
from programs import program, python
from projects import IMAGE, MODEL, WEB, normalized, python_project, web_project
from replay import Step
from rig import FILES, FILES_PORT, MIRROR, MIRROR_FILES, ORIGIN, run
from services import path_of, stand_in

#: The defaults of the clients.
CONNECTIONS = {"npm": 15, "pnpm": 16}
RECORDING_ROUND_TRIP_MS = 40

Install = Callable[[str, str], float]


@dataclass(frozen=True)
class Part:
    title: str
    kind: str
    #: The rival besides nginx.
    rival: str | None
    #: Must be called while no stand-in runs, because it may start one.
    prepare: Callable[[], Install]
    is_slow: bool = False


@contextmanager
def new_machine(files: dict[str, str]) -> Iterator[Path]:
    """A project's folder. It is in memory, so that client and mirror do not share a disk."""
    with TemporaryDirectory(prefix="straightway-bench-", dir="/dev/shm") as folder:
        for name, text in files.items():
            Path(folder, name).write_text(text)
        yield Path(folder)


def timed(folder: Path, *command: str | Path, **variables: str) -> float:
    """Runs a client with an empty cache, and with none of the caller's settings."""
    variables |= {**QUIET, "PATH": os.environ["PATH"], "HOME": f"{folder}/home", "LANG": "C.UTF-8"}
    start = time.monotonic()
    run(*command, cwd=folder, env=variables)
    return time.monotonic() - start


def javascript(client: str, verb: str, url: str, token: str) -> float:
    files = {"package.json": web_project().manifest, ".npmrc": f"registry={url}/\nfetch-retries=0\nnoproxy=127.0.0.1\n"}
    if token:
        files[".npmrc"] += f"{url.removeprefix('http:')}/:_authToken={token}\n"
    if verb == "ci":
        files["package-lock.json"] = web_project().lock.replace(ORIGIN, url)
    with new_machine(files) as folder:
        return timed(folder, program(client), verb)


@once
def recording(folder: Path, client: str, verb: str) -> Path:
    """Saves the requests of the real client as steps for `replay.py`."""
    with closing(Link(stand_in("npm"), RECORDING_ROUND_TRIP_MS)) as link:
        javascript(client, verb, ORIGIN, "")
    project = web_project()
    steps: list[Step] = []
    documents: dict[str, int] = {}
    for request in link.requests:
        path = path_of(request)
        if path in project.documents:
            parents = [step for parent, step in documents.items() if path in project.dependencies[parent]]
            after = [] if path[1:] in WEB else parents[:1]
            documents.setdefault(path, len(steps))
        elif path in project.files or request.method == "POST":
            # npm resolves everything first. pnpm fetches a tarball as soon as it has its document.
            after = list(documents.values()) if client == "npm" else [documents[path.partition("/-/")[0]]]
        else:
            continue
        kept = ("accept", "content-", "user-agent")
        request.headers = {name: value for name, value in request.headers.items() if name.startswith(kept)}
        steps.append(Step(request, after, project.files.get(path)))
    (folder / "steps.pickle").write_bytes(pickle.dumps(steps))
    return folder / "steps.pickle"


def replayed(client: str, verb: str) -> Install:
    script = Path(__file__).with_name("replay.py")
    steps = recording(client, verb)
    return lambda url, token: float(run(sys.executable, "-B", script, steps, url, str(CONNECTIONS[client]), token))


def uv(folder: Path, url: str, *arguments: str) -> float:
    (folder / "pyproject.toml").write_text(python_project().manifest)
    index = f"{url}/" if url.endswith("/index") else f"{url}/simple/"
    flags = [f"--python={python()}", "--no-python-downloads", f"--default-index={index}"]
    return timed(folder, program("uv"), *arguments, *flags, UV_HTTP_RETRIES="0", UV_HTTP_TIMEOUT="300")


@once
def uv_lock(_folder: Path) -> str:
    with closing(Link(stand_in("pypi"), RECORDING_ROUND_TRIP_MS)), new_machine({}) as folder:
        uv(folder, ORIGIN, "lock")
        return (folder / "uv.lock").read_text()


def with_links_of(url: str, lock: str) -> str:
    """The lock as if it had been made through this server, whose cache must stay cold."""
    if url == ORIGIN:
        return lock
    if url == MIRROR:  # nginx
        return lock.replace(FILES, MIRROR_FILES)
    if url.endswith("/index"):  # proxpi
        link = rf'{FILES}/[^"]+/(?P<file>(?P<name>[^-"/]+)-[^"/]+")'
        return re.sub(link, lambda found: f"{url}/{normalized(found['name'])}/{found['file']}", lock)
    return lock.replace(FILES, f"{url}/-/127.0.0.1:{FILES_PORT}")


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
    flags = ["--insecure-policy", "--override-arch=amd64", "--src-tls-verify=false"]
    with new_machine({}) as folder:
        return timed(folder, "skopeo", "copy", *flags, f"docker:{url.removeprefix('http:')}/{IMAGE}:1", "oci:image:1")


PARTS = {
    "npm-ci": Part("npm ci, replayed", "npm", "verdaccio", lambda: replayed("npm", "ci")),
    # Verdaccio would add a minute to each of the next two.
    "npm-real": Part("npm ci, real client", "npm", None, lambda: partial(javascript, "npm", "ci"), is_slow=True),
    "npm-install": Part("npm install, replayed", "npm", None, lambda: replayed("npm", "install")),
    "pnpm-install": Part("pnpm install, replayed", "npm", "verdaccio", lambda: replayed("pnpm", "install")),
    "uv-frozen": Part("uv sync, with a lock", "pypi", "proxpi", lambda: partial(uv_frozen, uv_lock())),
    "uv-sync": Part("uv sync, no lock", "pypi", "proxpi", lambda: uv_sync),
    "hf": Part("hf download", "huggingface", "olah", lambda: hf),
    "skopeo": Part("skopeo copy", "docker", "distribution", lambda: skopeo),
}
