"""Measures the servers of a part in turns."""

import time
from collections.abc import Callable
from contextlib import closing
from dataclasses import dataclass, field
from statistics import median

from clients import Install, Part
from distance import Link
from options import Options
from process import Process
from rig import Failure
from servers import SERVERS, Setup
from services import stand_in

COLD = "cold"
MORNING = "next morning"
STATES = [COLD, "warm", MORNING]


@dataclass
class Sample:
    wall_seconds: float
    cpu_seconds: float
    origin_bytes: int


@dataclass
class Comparison:
    """The results of a part."""

    title: str
    #: The rounds of each server, each with its samples by state.
    rounds: dict[str, list[dict[str, Sample]]] = field(default_factory=dict)
    failures: list[str] = field(default_factory=list)

    def samples(self, server: str, state: str) -> list[Sample]:
        return [states[state] for states in self.rounds[server]]

    def seconds(self, server: str, state: str) -> float:
        return median(sample.wall_seconds for sample in self.samples(server, state))

    def multiple(self, server: str, state: str) -> float:
        return self.seconds(server, state) / self.seconds("direct", COLD)

    def mirrors(self) -> list[str]:
        """The mirrors that have multiples."""
        return [server for server in self.rounds if server != "direct" and "direct" in self.rounds]


def compare(part: Part, options: Options) -> Comparison:
    install = part.prepare()
    comparison = Comparison(part.title)
    servers = [
        "direct",
        *(name for name in SERVERS if name in ("node", "nginx", part.rival) and name in options.servers),
    ]
    rounds = {
        name: options.slow_rounds if part.is_slow or SERVERS[name].is_slow else options.rounds for name in servers
    }
    turns = (name for done in range(max(rounds.values())) for name in servers if done < rounds[name])
    with closing(Link(stand_in(part.kind), options.round_trip_ms)) as link:
        for server in turns:
            title = f"{part.title}: {SERVERS[server].title}"
            try:
                samples = take_turn(server, part.kind, install, link, options)
            except Failure as error:
                print(f"{title} has failed: {error}", flush=True)
                comparison.failures.append(f"{title} has failed in a round.")
                continue
            comparison.rounds.setdefault(server, []).append(samples)
            print(title, " / ".join(f"{sample.wall_seconds:.2f}" for sample in samples.values()), "s", flush=True)
    return comparison


def take_turn(server: str, kind: str, install: Install, link: Link, options: Options) -> dict[str, Sample]:
    """Starts a server with an empty cache, and measures it in each state."""
    token = "user" if options.login else ""
    samples = {}
    link.begin_day(0)
    with closing(Process()) as process:
        try:
            url = SERVERS[server].start(process, Setup(kind, options.binary, options.route))
            for state in [COLD] if server == "direct" else STATES:
                if state == MORNING:
                    link.begin_day(1)
                    process.pass_night()
                    wait_until_idle(process, link)
                samples[state] = measure(lambda: install(url, token), process, link)
        except Failure as error:
            raise Failure(f"{error}\n{process.log.read_text()[-1500:]}") from error
    return samples


def measure(install: Callable[[], float], process: Process, link: Link) -> Sample:
    """A mirror's work after its last answer counts too, except in the wall time."""
    cpu_seconds = process.cpu_seconds()
    sent_bytes = link.sent_bytes
    wall_seconds = install()
    wait_until_idle(process, link)
    return Sample(wall_seconds, process.cpu_seconds() - cpu_seconds, link.sent_bytes - sent_bytes)


def wait_until_idle(process: Process, link: Link) -> None:
    for _ in range(100):
        cpu_seconds = process.cpu_seconds()
        sent_bytes = link.sent_bytes
        time.sleep(0.05 + 4 * link.round_trip)
        if process.cpu_seconds() - cpu_seconds < 0.01 and link.sent_bytes == sent_bytes:
            return
