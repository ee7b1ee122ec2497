"""Writes the results as a table and a chart."""

import os
import re
from collections.abc import Iterator
from pathlib import Path
from statistics import median

import chart
from options import Options
from rig import RESULTS, TOP, Failure
from rounds import COLD, FLEET, STATES, Comparison
from servers import SERVERS

CHART = "installs.svg"
MANUAL = TOP / "docs/reference/benchmarks.md"
BEGIN = "<!-- begin: written by `cargo xtask bench installs --docs` -->\n"
END = BEGIN.replace("begin", "end")
COLUMNS = ["install", "server", *STATES, "CPU time, s", "from the origin, MB", "rounds", "spread"]
FLEET_COLUMNS = [f"{FLEET} at once", "server", COLD, "CPU time, s", "from the origin, MB"]


def write(comparisons: list[Comparison], options: Options) -> None:
    """Writes below `bench/target`, and with `--docs` also into the manual unless a server has failed."""
    login = " npm, pnpm and hf have a login." if options.login else ""
    distance = f"All use TLS, and the services are {options.round_trip_ms} ms away.{login}"
    blocks = [
        f"![The time of each install, as a multiple of the time with no mirror]({CHART})\n",
        f"Measured on {machine()}. {distance}\n",
        table(COLUMNS, [row for part in comparisons for row in rows(part)]),
        table(FLEET_COLUMNS, [row for part in comparisons for row in fleet_rows(part)]),
    ]
    failures = [f"- {failure}\n" for part in comparisons for failure in part.failures]
    results = "\n".join(blocks + failures)
    svg = chart.svg(comparisons, distance)
    print(f"\n{results}")
    save(RESULTS / MANUAL.name, results, svg)
    if failures:
        raise Failure("some rounds have failed, for the reasons printed above")
    if options.docs:
        save(MANUAL, replace_results(MANUAL.read_text(), results), svg)


def table(columns: list[str], body: list[list[str]]) -> str:
    return "".join(f"| {' | '.join(row)} |\n" for row in [columns, ["---"] * len(columns), *body]) if body else ""


def rows(comparison: Comparison) -> Iterator[list[str]]:
    for server in comparison.rounds if "direct" in comparison.rounds else []:
        cold = comparison.samples(server, COLD)
        walls = [sample.wall_seconds for sample in cold]
        if server == "direct":
            cells = [comparison.title, SERVERS[server].title, f"{median(walls):.2f}", "", "", ""]
        else:
            times = (time_cell(comparison, server, state) for state in STATES)
            cpu_seconds = median(sample.cpu_seconds for sample in cold)
            cells = ["", SERVERS[server].title, *times, f"{cpu_seconds:.2f}"]
        megabytes = median(sample.origin_bytes for sample in cold) / 1e6
        spread = f"{100 * (max(walls) - min(walls)) / median(walls):.0f} %" if len(walls) > 1 else ""
        yield [*cells, f"{megabytes:.0f}", str(len(walls)), spread]


def fleet_rows(comparison: Comparison) -> Iterator[list[str]]:
    for server in comparison.rounds if "direct" in comparison.rounds else []:
        if not (samples := comparison.samples(server, FLEET)):
            continue
        if server == "direct":
            cells = [comparison.title, SERVERS[server].title, f"{comparison.seconds(server, FLEET):.2f}", ""]
        else:
            cpu_seconds = median(sample.cpu_seconds for sample in samples)
            cells = ["", SERVERS[server].title, time_cell(comparison, server, FLEET), f"{cpu_seconds:.2f}"]
        yield [*cells, f"{median(sample.origin_bytes for sample in samples) / 1e6:.0f}"]


def time_cell(comparison: Comparison, server: str, state: str) -> str:
    bold = "**" if server == "node" else ""
    return f"{comparison.seconds(server, state):.2f} ({bold}{comparison.multiple(server, state):.2f}{bold})"


def machine() -> str:
    model = re.search(r"model name\s*: (.+)", Path("/proc/cpuinfo").read_text())
    processor = model[1] if model else os.uname().machine
    linux = ".".join(os.uname().release.split(".")[:2])
    return f"{len(os.sched_getaffinity(0))} cores of {processor}, with Linux {linux}"


def replace_results(page: str, results: str) -> str:
    before, _, rest = page.partition(BEGIN)
    if END not in rest:
        raise Failure(f"the manual lacks the lines {BEGIN!r} and {END!r}")
    return f"{before}{BEGIN}\n{results}\n{END}{rest.partition(END)[2]}"


def save(page: Path, text: str, svg: str) -> None:
    page.write_text(text)
    page.with_name(CHART).write_text(svg)
    print(f"wrote {page} and {CHART}")
