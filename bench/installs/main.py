"""Installs of real projects through the node, through its rivals, and with no mirror.

bench/README.md has the method.
"""

import os

import network
import programs
import report
import rig
from clients import PARTS
from options import parse
from rounds import compare
from services import stand_in


def main() -> None:
    options = parse()
    if os.geteuid() != 0:
        raise rig.Failure("this benchmark makes a network namespace; run it as root")
    parts = [PARTS[name] for name in options.parts]
    with rig.claim_scratch():
        programs.install_all()
        # A stand-in fetches its project when it is first made, which needs the network.
        for part in parts:
            stand_in(part.kind)
        with network.isolated(options.round_trip_ms):
            comparisons = [compare(part, options) for part in parts]
        report.write(comparisons, options)


if __name__ == "__main__":
    rig.run_main(main)
