"""Measures the servers of a part in turns."""

import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass, field
from statistics import median

import network
from clients import LIMITED_BYTES_PER_SECOND, Install, Part
from fleet import RUNNERS, Fleet
from front import Front
from options import Options
from process import Process
from rig import MIRROR_PORT, Failure
from servers import SERVERS, Setup
from services import stand_in

COLD = "cold"
WARM = "warm"
MORNING = "next morning"
STATES = [COLD, WARM, MORNING]
FLEET = f"{RUNNERS} runners"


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
        return [states[state] for states in self.rounds[server] if state in states]

    def seconds(self, server: str, state: str) -> float:
        return median(sample.wall_seconds for sample in self.samples(server, state))

    def multiple(self, server: str, state: str) -> float:
        return self.seconds(server, state) / self.seconds("direct", FLEET if state == FLEET else COLD)

    def mirrors(self) -> list[str]:
        """The mirrors that have multiples."""
        return [server for server in self.rounds if server != "direct" and "direct" in self.rounds]


@dataclass
class Turn:
    """One server's round in a part."""

    server: str
    part: Part
    front: Front
    options: Options

    def one_client(self, install: Install) -> dict[str, Sample]:
        token = "user" if self.options.login else ""
        samples = {}
        with self.empty_mirror() as (process, url), network.lan_of_one_client():
            for state in [COLD] if self.server == "direct" else STATES:
                if state == MORNING:
                    self.front.begin_day(1)
                    process.pass_night()
                    self.wait_until_idle(process)
                samples[state] = self.measure(lambda: install(url, token), process)
        return samples

    def many_runners(self, fleet: Fleet) -> Sample:
        with self.empty_mirror() as (process, url):
            return self.measure(lambda: fleet.install(url), process)

    @contextmanager
    def empty_mirror(self) -> Iterator[tuple[Process, str]]:
        self.front.begin_day(0)
        setup = Setup(self.part.kind, self.options.binary, self.options.route)
        with closing(Process("mirror", MIRROR_PORT)) as process:
            url = SERVERS[self.server].start(process, setup)
            try:
                yield process, url
            except Failure as error:
                raise Failure(f"{error}\n{process.log.read_text()[-1500:]}") from error

    def measure(self, install: Callable[[], float], process: Process) -> Sample:
        """A mirror's work after its last answer counts too, except in the wall time."""
        cpu_seconds = process.cpu_seconds()
        sent_bytes = network.sent_bytes()
        wall_seconds = install()
        self.wait_until_idle(process)
        return Sample(wall_seconds, process.cpu_seconds() - cpu_seconds, network.sent_bytes() - sent_bytes)

    def wait_until_idle(self, process: Process) -> None:
        for _ in range(100):
            cpu_seconds = process.cpu_seconds()
            sent_bytes = network.sent_bytes()
            time.sleep(0.05 + 4 * self.options.round_trip_ms / 1000)
            if process.cpu_seconds() - cpu_seconds < 0.01 and network.sent_bytes() == sent_bytes:
                return


def compare(part: Part, options: Options) -> Comparison:
    install = part.prepare()
    fleet = part.prepare_fleet() if part.prepare_fleet else None
    limited_window = LIMITED_BYTES_PER_SECOND * options.round_trip_ms // 1000
    network.limit_window(limited_window if part.is_limited else network.USUAL_WINDOW_BYTES)
    comparison = Comparison(part.title)
    servers = [
        "direct",
        *(name for name in SERVERS if name in ("node", "nginx", part.rival) and name in options.servers),
    ]
    rounds = {
        name: options.slow_rounds if part.is_slow or SERVERS[name].is_slow else options.rounds for name in servers
    }
    turns = ((done, name) for done in range(max(rounds.values())) for name in servers if done < rounds[name])
    with closing(Front(stand_in(part.kind))) as front:
        for done, server in turns:
            turn = Turn(server, part, front, options)
            title = f"{part.title}: {SERVERS[server].title}"
            try:
                samples = turn.one_client(install)
                if fleet and server != part.rival and done < options.slow_rounds:
                    samples[FLEET] = turn.many_runners(fleet)
            except Failure as error:
                print(f"{title} has failed: {error}", flush=True)
                comparison.failures.append(f"{title} has failed in a round.")
                continue
            comparison.rounds.setdefault(server, []).append(samples)
            print(title, " / ".join(f"{sample.wall_seconds:.2f}" for sample in samples.values()), "s", flush=True)
    return comparison
