"""The contestants. Each function starts one in front of the stand-in, and returns its URL."""

import json
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from process import Process
from programs import program
from rig import (
    AUTHORITY,
    CERTIFICATE,
    FILES,
    KEY,
    MIRROR,
    MIRROR_FILES,
    MIRROR_PORT,
    ORIGIN,
    address,
)


@dataclass
class Setup:
    #: The name of the node's preset for the service.
    kind: str
    binary: Path
    #: Further lines for the node's route.
    route: str


@dataclass(frozen=True)
class Server:
    title: str
    start: Callable[[Process, Setup], str]
    is_slow: bool = False


def files_url(url: str) -> str:
    """Where the node, nginx or the service itself, given its `url`, has the files of the service's other host."""
    return {ORIGIN: FILES, MIRROR: MIRROR_FILES}.get(url, f"{url}/-/{address(FILES)}")


def node(process: Process, setup: Setup) -> str:
    route = f'[[route]]\nmirror = "{setup.kind}"\norigin = "{ORIGIN}"\nallow_hosts = ["{FILES}"]\n{setup.route}\n'
    flags = ["--size=2GiB", f"--listen={address(MIRROR)}", "--admin=127.0.0.1:8200"]
    flags += [f"--tls-cert={CERTIFICATE}", f"--tls-key={KEY}", f"--origin-ca-file={AUTHORITY}"]
    process.start(setup.binary, "serve", "--config", process.write("node.toml", route), *flags, ready="READY")
    return MIRROR if setup.kind == "docker" else f"{MIRROR}/{setup.kind}"


def nginx(process: Process, setup: Setup) -> str:
    unchanged = "proxy_pass https://origin; proxy_cache_valid 200 302 307 1m; proxy_ignore_headers Cache-Control;"
    documents = "proxy_pass http://rewritten;" if setup.kind in ("npm", "pypi") else unchanged
    process.start_nginx("nginx.conf", DOCUMENTS=documents)
    return MIRROR


def verdaccio(process: Process, _setup: Setup) -> str:
    settings = {
        "listen": MIRROR,
        "https": {"cert": str(CERTIFICATE), "key": str(KEY), "ca": str(AUTHORITY)},
        "storage": "storage",
        "server": {"keepAliveTimeout": 60},  # As in the file of settings that it ships.
        "uplinks": {"origin": {"url": ORIGIN}},
        "packages": {"**": {"access": "$all", "proxy": "origin"}},
        "web": {"enable": False},
        "middlewares": {"audit": {"enabled": False}},
        "log": {"type": "stdout", "level": "warn"},
    }
    file = process.write("settings.yaml", json.dumps(settings))
    process.start(program("verdaccio"), "--config", file, NODE_EXTRA_CA_CERTS=str(AUTHORITY))
    return MIRROR


def proxpi(process: Process, _setup: Setup) -> str:
    # Its lifetimes must follow the time of day, or it would miss the night.
    process.write(
        "main.py", "import time, proxpi._cache\nproxpi._cache._now = time.time\nfrom proxpi.server import app\n"
    )
    flags = [f"--bind={address(MIRROR)}", "--threads=16", "--timeout=0", "--preload"]
    flags += [f"--certfile={CERTIFICATE}", f"--keyfile={KEY}", "main:app"]
    variables = {"PROXPI_INDEX_URL": f"{ORIGIN}/simple/", "PROXPI_CACHE_DIR": f"{process.folder}/data"}
    process.start(program("gunicorn"), *flags, ready="Booting worker", **variables)
    return f"{MIRROR}/index"


def olah(process: Process, _setup: Setup) -> str:
    hub = ["--hf-scheme=https", f"--hf-netloc={address(ORIGIN)}", f"--hf-lfs-netloc={address(FILES)}"]
    mirror = [f"--mirror-netloc={address(MIRROR)}", f"--mirror-lfs-netloc={address(MIRROR)}"]
    mirror += ["--mirror-scheme=https", f"--ssl-cert={CERTIFICATE}", f"--ssl-key={KEY}"]
    process.start(program("olah-cli"), "--host=127.0.0.1", f"--port={MIRROR_PORT}", *hub, *mirror)
    return MIRROR


def distribution(process: Process, _setup: Setup) -> str:
    http = {"addr": address(MIRROR), "tls": {"certificate": str(CERTIFICATE), "key": str(KEY)}}
    start_distribution(process, http=http, proxy={"remoteurl": ORIGIN})
    return MIRROR


def start_distribution(process: Process, **sections: object) -> None:
    storage = {"filesystem": {"rootdirectory": f"{process.folder}/data"}, "cache": {"blobdescriptor": "inmemory"}}
    settings = {
        "version": "0.1",
        "log": {"level": "warn", "accesslog": {"disabled": True}},
        "storage": storage,
        **sections,
    }
    process.start("docker-registry", "serve", process.write("settings.yaml", json.dumps(settings)))


SERVERS = {
    "direct": Server("no mirror", lambda _process, _setup: ORIGIN),
    "node": Server("Straightway", node),
    "nginx": Server("nginx", nginx),
    "verdaccio": Server("Verdaccio", verdaccio, is_slow=True),
    "proxpi": Server("proxpi", proxpi, is_slow=True),
    "olah": Server("olah", olah, is_slow=True),
    "distribution": Server("Distribution", distribution),
}
