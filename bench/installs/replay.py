"""`replay.py RECORDING URL CONNECTIONS [TOKEN]` sends recorded requests, and prints their seconds.

It is a process of its own, so that it does not share Python's lock with the stand-ins.
"""

import gzip
import pickle
import sys
import threading
import time
from dataclasses import dataclass
from graphlib import TopologicalSorter
from http.client import HTTPConnection
from pathlib import Path
from queue import SimpleQueue
from urllib.parse import urlsplit

from distance import Request
from rig import Failure


@dataclass
class Step:
    request: Request
    #: The numbers of the steps whose answers the client needs first.
    after: list[int]
    tarball: bytes | None


def replay(steps: list[Step], url: str, connections: int, login: dict[str, str]) -> float:
    base = urlsplit(url)
    ready: SimpleQueue[int] = SimpleQueue()
    answered: SimpleQueue[int | str] = SimpleQueue()

    def work() -> None:
        connection = HTTPConnection(base.netloc, timeout=300)
        while True:
            number = ready.get()
            try:
                send(connection, base.path, steps[number], login)
                answered.put(number)
            except Exception as error:
                answered.put(f"{steps[number].request.target}: {error!r}")

    order = TopologicalSorter({number: step.after for number, step in enumerate(steps)})
    order.prepare()
    start = time.monotonic()
    for _ in range(connections):
        threading.Thread(target=work, daemon=True).start()
    while order.is_active():
        for number in order.get_ready():
            ready.put(number)
        if isinstance(outcome := answered.get(), str):
            sys.exit(outcome)
        order.done(outcome)
    return time.monotonic() - start


def send(connection: HTTPConnection, prefix: str, step: Step, login: dict[str, str]) -> None:
    request = step.request
    connection.request(request.method, prefix + request.target, request.body or None, request.headers | login)
    response = connection.getresponse()
    body = response.read()
    # npm goes on if its audit fails.
    if response.status != 200 and request.method != "POST":
        raise Failure(f"the status is {response.status}")
    if step.tarball and step.tarball != (gzip.decompress(body) if response.headers["Content-Encoding"] else body):
        raise Failure("the tarball has wrong bytes")


def main(recording: str, url: str, connections: str, token: str = "") -> None:
    login = {"authorization": f"Bearer {token}"} if token else {}
    print(replay(pickle.loads(Path(recording).read_bytes()), url, int(connections), login))


if __name__ == "__main__":
    main(*sys.argv[1:])
