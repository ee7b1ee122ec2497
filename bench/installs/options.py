"""The command line."""

import argparse
import os
from dataclasses import dataclass
from pathlib import Path

from clients import PARTS
from rig import TOP
from servers import SERVERS


@dataclass
class Options:
    parts: list[str]
    binary: Path
    servers: list[str]
    rounds: int
    slow_rounds: int
    round_trip_ms: int
    login: bool
    route: str
    docs: bool


def parse() -> Options:
    parser = argparse.ArgumentParser(prog="cargo xtask bench installs", allow_abbrev=False)
    add = parser.add_argument
    add("parts", nargs="*", default=list(PARTS), metavar="PART", help=", ".join(PARTS))
    add_binary(parser)
    add("--servers", type=lambda text: text.split(","), default=list(SERVERS), help=",".join(SERVERS))
    add("--rounds", type=positive, default=3, metavar="N", help="take the medians of N rounds (3)")
    add(
        "--slow-rounds",
        type=positive,
        default=1,
        metavar="N",
        help="the same for pip, the fleets, Verdaccio, proxpi and olah (1)",
    )
    add("--round-trip", type=positive, default=40, dest="round_trip_ms", metavar="MS", help="to the services (40)")
    add("--login", action="store_true", help="npm, pnpm and hf send a token of the service")
    add("--route", default="", metavar="TOML", help="a further setting of the node's route")
    add("--docs", action="store_true", help="write the table and the chart into the manual")
    options = Options(**vars(parser.parse_intermixed_args()))
    for chosen, known in (options.parts, list(PARTS)), (options.servers, list(SERVERS)):
        if unknown := [name for name in chosen if name not in known]:
            parser.error(f"`{unknown[0]}` is unknown; choose from {', '.join(known)}")
        if options.docs and chosen != known:
            parser.error("--docs replaces all figures of the manual, so it takes no parts and no --servers")
    if options.docs and options.route:
        parser.error("the manual's figures are of the default settings, so --docs takes no --route")
    return options


def add_binary(parser: argparse.ArgumentParser) -> None:
    def existing(text: str) -> Path:
        path = Path(text).resolve()
        if not path.is_file():
            raise argparse.ArgumentTypeError(f"{path} is missing; name a build of the node")
        return path

    default = os.environ.get("STRAIGHTWAY", str(TOP / "target/release/straightway"))
    parser.add_argument("--binary", type=existing, default=default, metavar="PATH", help="a ready build of the node")


def positive(text: str) -> int:
    if not text.isdecimal() or int(text) == 0:
        raise argparse.ArgumentTypeError("must be a whole number of at least 1")
    return int(text)
