"""The pods' network and its DNS server. It lies in the test's own namespace, so no packet leaves the machine."""

import ipaddress
import itertools
import socket
import struct
import subprocess
import threading
import time
from pathlib import Path

GATEWAY = {4: "10.244.0.1", 6: "fd00:244::1"}
# Like CoreDNS, the server repeats an answer for a while, even one that a name does not exist.
DNS_CACHE_SECONDS = 5


def run(*command: str | Path) -> str:
    done = subprocess.run(command, capture_output=True, text=True, timeout=180, check=False)
    if done.returncode:
        raise RuntimeError(f"{command[0]} exited with {done.returncode}: {done.stdout}{done.stderr}")
    return done.stdout


def ip(arguments: str) -> None:
    run("ip", *arguments.split())


def with_prefix(address: str) -> str:
    return f"{address}/64 nodad" if ":" in address else f"{address}/16"


class Network:
    def __init__(self) -> None:
        self.records: dict[str, str] = {}
        self._cache: dict[str, tuple[float, str | None]] = {}
        self._numbers = itertools.count(1)
        ip("link set lo up")
        # Without an address of its own, a bridge borrows that of a port and loses it with the pod.
        ip("link add name pods address 02:00:00:00:00:01 up type bridge")
        for version, address in GATEWAY.items():
            ip(f"address add {with_prefix(address)} dev pods")
            server = socket.socket(socket.AF_INET if version == 4 else socket.AF_INET6, socket.SOCK_DGRAM)
            server.bind((address, 53))
            threading.Thread(target=self._serve, args=[server], daemon=True).start()

    def attach(self, versions: tuple[int, ...]) -> tuple[str, list[str]]:
        """Returns a new namespace and its addresses, which no pod has had before."""
        number = next(self._numbers)
        name = f"pod{number}"
        ip(f"netns add {name}")
        ip(f"link add name {name} master pods up type veth peer name eth0 netns {name}")
        ip(f"-n {name} link set lo up")
        ip(f"-n {name} link set eth0 up")
        addresses = [str(ipaddress.ip_address(GATEWAY[version]) + number) for version in versions]
        for version, address in zip(versions, addresses, strict=True):
            ip(f"-n {name} address add {with_prefix(address)} dev eth0")
            ip(f"-n {name} route add default via {GATEWAY[version]}")
        return name, addresses

    def detach(self, name: str) -> None:
        ip(f"link delete {name}")
        ip(f"netns delete {name}")

    def _serve(self, server: socket.socket) -> None:
        while True:
            query, client = server.recvfrom(512)
            server.sendto(self._answer(query), client)

    def _answer(self, query: bytes) -> bytes:
        labels, end = [], 12
        while length := query[end]:
            labels.append(query[end + 1 : end + 1 + length].decode().lower())
            end += 1 + length
        name, (kind,) = ".".join(labels), struct.unpack_from("!H", query, end + 1)
        if name not in self._cache or self._cache[name][0] < time.monotonic():
            self._cache[name] = (time.monotonic() + DNS_CACHE_SECONDS, self.records.get(name))
        address, record = self._cache[name][1], b""
        a, aaaa, no_error, no_such_name, name_of_question = 1, 28, 0x8580, 0x8583, 0xC00C
        if address and kind == (aaaa if ":" in address else a):
            packed = ipaddress.ip_address(address).packed
            record = struct.pack("!HHHIH", name_of_question, kind, 1, DNS_CACHE_SECONDS, len(packed)) + packed
        header = query[:2] + struct.pack("!5H", no_error if address else no_such_name, 1, bool(record), 0, 0)
        return header + query[12 : end + 5] + record
