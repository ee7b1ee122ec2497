"""Pushes of large layers to the node and to Distribution: CPU time, throughput and memory.

bench/README.md has the method.
"""

import argparse
import hashlib
import mmap
import os
import shutil
import socket
import time
from collections import defaultdict
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import closing, contextmanager
from http.client import HTTPConnection, HTTPException
from itertools import product
from pathlib import Path
from statistics import median
from urllib.parse import urlsplit

import rig
from options import add_binary, positive
from process import Process
from programs import from_debian
from rig import Failure
from servers import start_distribution

MIB = 1 << 20
GIB = 1 << 30
NODE = "Straightway"
RIVAL = "Distribution"
METHODS = ("PUT", "PATCH")
BLOBS = "/v2/acme/app/blobs"
#: The size of the chunks in which Go's HTTP client, and so Docker, sends a body without a length.
CHUNK_BYTES = 32 << 10
#: In a virtual machine, the first use of a page costs a fault of the host. A server that has run for a while is past that.
TOUCHED_BYTES = 2 * GIB


class Layer:
    """New random bytes, so that no server can have them already."""

    def __init__(self, mib: int) -> None:
        self.body = memoryview(os.urandom(mib * MIB))
        self.digest = f"sha256:{hashlib.sha256(self.body).hexdigest()}"


def push(server: Process, method: str, layer: Layer) -> None:
    with closing(HTTPConnection("127.0.0.1", server.port, timeout=120)) as connection:

        def send(verb: str, target: str, body: memoryview | Iterator[memoryview] | None, status: int) -> str:
            """Returns the target of the next request."""
            try:
                connection.request(verb, target, body, {"Content-Type": "application/octet-stream"})
                response = connection.getresponse()
                text = response.read().decode(errors="replace")
            except (OSError, HTTPException) as error:
                raise Failure(f"a {verb} to {server.folder.name} has failed: {error}") from error
            if response.status != status:
                raise Failure(f"{server.folder.name} has answered a {verb} with {response.status}: {text}")
            return urlsplit(response.getheader("Location", ""))._replace(scheme="", netloc="").geturl()

        upload = send("POST", f"{BLOBS}/uploads/", None, 202)
        if method == "PATCH":
            chunks = (layer.body[at : at + CHUNK_BYTES] for at in range(0, len(layer.body), CHUNK_BYTES))
            upload = send("PATCH", upload, chunks, 202)
        separator = "&" if "?" in upload else "?"
        send("PUT", f"{upload}{separator}digest={layer.digest}", layer.body if method == "PUT" else None, 201)


@contextmanager
def started(name: str, binary: Path) -> Iterator[Process]:
    """An empty server. Each push needs one, because the node holds an uploaded blob's room for an hour."""
    with socket.create_server(("127.0.0.1", 0)) as unused:
        port = unused.getsockname()[1]
    listen = f"127.0.0.1:{port}"
    # The origin never answers. It only replaces the preset's public registry.
    with closing(Process(name, port)) as server, socket.create_server(("127.0.0.1", 0)) as origin:
        if name == NODE:
            url = f"http://127.0.0.1:{origin.getsockname()[1]}"
            route = f'[[route]]\nmirror = "docker"\norigin = "{url}"\nown_names = ["acme/*"]\n'
            flags = ["--size=2GiB", f"--listen={listen}", "--admin=127.0.0.1:0"]
            server.start(binary, "serve", "--config", server.write("node.toml", route), *flags, ready="READY")
        else:
            start_distribution(server, http={"addr": listen})
        # The costs of a server's first push do not depend on the size, so they stay out of the figures.
        for method in METHODS:
            push(server, method, Layer(1))
        yield server


def cost(server: Process, method: str, layer: Layer) -> tuple[float, float]:
    """The CPU seconds of a GiB, and the MiB in a second."""
    os.sync()
    mmap.mmap(-1, TOUCHED_BYTES, mmap.MAP_PRIVATE | mmap.MAP_POPULATE).close()
    cpu_before = server.cpu_seconds()
    began = time.monotonic()
    push(server, method, layer)
    seconds = time.monotonic() - began
    return (server.cpu_seconds() - cpu_before) * GIB / len(layer.body), len(layer.body) / MIB / seconds


def peak_mib(server: Process, method: str, layer: Layer) -> float:
    """Takes samples, because the kernel's own peak includes the mapped pages of the cache file."""
    with ThreadPoolExecutor(1) as client:
        pushing = client.submit(push, server, method, layer)
        peak = 0
        while wait([pushing], timeout=0.002).not_done:
            peak = max(peak, server.anonymous_bytes())
        pushing.result()
    return max(peak, server.anonymous_bytes()) / MIB


def compare_costs(binary: Path, mib: int, rounds: int) -> None:
    samples = defaultdict(list)
    for _, method, name in product(range(rounds), METHODS, (NODE, RIVAL)):
        with started(name, binary) as server:
            samples[method, name].append(cost(server, method, Layer(mib)))
    print(f"| {mib} MiB by | server | CPU s/GiB | MiB/s |\n|---|---|---|---|")
    for method in METHODS:
        cpu = {name: median(cpu for cpu, _ in samples[method, name]) for name in (NODE, RIVAL)}
        speed = {name: median(speed for _, speed in samples[method, name]) for name in (NODE, RIVAL)}
        for name in (NODE, RIVAL):
            print(f"| `{method}` | {name} | {cpu[name]:.2f} | {speed[name]:.0f} |")
        print(f"| `{method}` | {NODE} / {RIVAL} | {cpu[NODE] / cpu[RIVAL]:.2f} | {speed[NODE] / speed[RIVAL]:.2f} |")


def compare_memory(binary: Path, small_mib: int, large_mib: int) -> None:
    def peak(name: str, method: str, mib: int) -> float:
        with started(name, binary) as server:
            return peak_mib(server, method, Layer(mib))

    print(f"\n| peak MiB by | server | {small_mib} MiB | {large_mib} MiB | large / small |\n|---|---|---|---|---|")
    for method, name in product(METHODS, (NODE, RIVAL)):
        small = peak(name, method, small_mib)
        large = peak(name, method, large_mib)
        print(f"| `{method}` | {name} | {small:.0f} | {large:.0f} | {large / small:.2f} |")


def main() -> None:
    parser = argparse.ArgumentParser(prog="cargo xtask bench pushes", allow_abbrev=False)
    add_binary(parser)
    add = parser.add_argument
    add("--rounds", type=positive, default=3, metavar="N", help="take the medians of N rounds (3)")
    add("--data-mib", type=int, choices=(64, 128, 256, 512, 1024), default=1024, help="the large layer (1024)")
    options = parser.parse_args()
    with rig.claim_scratch():
        if not shutil.which("docker-registry"):
            from_debian(["docker-registry"])
        compare_costs(options.binary, options.data_mib, options.rounds)
        compare_memory(options.binary, options.data_mib // 8, options.data_mib)


if __name__ == "__main__":
    rig.run_main(main)
