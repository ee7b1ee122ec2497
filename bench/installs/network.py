"""The network of a run: a namespace with a long link to the services, a LAN to the clients, and a certificate for all servers."""

import ctypes
import struct
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from rig import (
    AUTHORITY,
    CERTIFICATE,
    FILES_PORT,
    KEY,
    MIRROR_PORT,
    ORIGIN_PORT,
    SCRATCH,
    Failure,
    run,
)

LINK_BYTES_PER_SECOND = 100_000_000
#: The most that Linux lets a connection send in one round trip.
USUAL_WINDOW_BYTES = 4 << 20
CLONE_NEWNET = 0x4000_0000
COUNTER = SCRATCH / "sent"


@contextmanager
def isolated(round_trip_ms: int) -> Iterator[None]:
    """Moves into a namespace that reaches no other machine. There, the packets of the services pass through `delay.c`."""
    if ctypes.CDLL(None).unshare(CLONE_NEWNET):
        raise Failure("cannot make a network namespace; run this as root, with CAP_SYS_ADMIN")
    make_certificate()
    run("cc", "-O2", Path(__file__).with_name("delay.c"), "-o", SCRATCH / "delay")
    COUNTER.write_bytes(bytes(8))
    arguments = map(str, ["far", round_trip_ms, LINK_BYTES_PER_SECOND, ORIGIN_PORT, COUNTER])
    with subprocess.Popen(
        ["setpriv", "--pdeathsig=TERM", SCRATCH / "delay", *arguments], stdout=subprocess.PIPE
    ) as link:
        try:
            if not link.stdout or link.stdout.readline() != b"ready\n":
                raise Failure("the link to the services does not start; it needs /dev/net/tun")
            route_through_link()
            yield
        finally:
            link.kill()


def make_certificate() -> None:
    request = ["openssl", "req", "-x509", "-days", "7", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes"]
    authority_key = SCRATCH / "authority.key"
    run(*request, "-subj=/CN=authority", "-addext=keyUsage=keyCertSign", "-keyout", authority_key, "-out", AUTHORITY)
    uses = ["basicConstraints=CA:FALSE", "extendedKeyUsage=serverAuth", "subjectAltName=IP:127.0.0.1,DNS:localhost"]
    request += ["-subj=/CN=localhost", *(f"-addext={use}" for use in uses)]
    run(*request, "-CA", AUTHORITY, "-CAkey", authority_key, "-keyout", KEY, "-out", CERTIFICATE)


def route_through_link() -> None:
    for name in ("conf/far/route_localnet", "conf/far/accept_local", "tcp_no_metrics_save"):
        set_kernel(name, "1")
    for name in ("conf/far/rp_filter", "conf/all/rp_filter"):
        set_kernel(name, "0")
    for command in (
        "link set lo up",
        "link set far txqueuelen 10000 up",
        "route add default dev far src 127.0.0.1 table 7",
        # The rule for local addresses must come after those for the services' ports.
        "rule add pref 2 table local",
        "rule del pref 0",
        f"rule add pref 1 iif lo ipproto tcp sport {ORIGIN_PORT}-{FILES_PORT} table 7",
        f"rule add pref 1 iif lo ipproto tcp dport {ORIGIN_PORT}-{FILES_PORT} table 7",
    ):
        run("ip", *command.split())


def set_kernel(name: str, value: str) -> None:
    Path("/proc/sys/net/ipv4", name).write_text(value)


def limit_window(window_bytes: int) -> None:
    """Limits what each new connection sends in one round trip."""
    set_kernel("tcp_wmem", f"4096 16384 {window_bytes}")


@contextmanager
def lan_of_one_client() -> Iterator[None]:
    """Lets the two ports of a mirror send at 1 Gbit/s."""
    for command in (
        "qdisc add dev lo root handle 1: htb",
        "class add dev lo parent 1: classid 1:1 htb rate 1gbit burst 256k cburst 256k quantum 65536",
        f"filter add dev lo parent 1: protocol ip u32 match ip sport {MIRROR_PORT} 0xfffe flowid 1:1",
    ):
        run("tc", *command.split())
    try:
        yield
    finally:
        run("tc", "qdisc", "del", "dev", "lo", "root")


def sent_bytes() -> int:
    """All that the services have sent, with the headers of packets."""
    return int(struct.unpack("q", COUNTER.read_bytes())[0])
