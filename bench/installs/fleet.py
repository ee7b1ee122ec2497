"""A fleet of CI runners that all begin at once. Each is a curl that repeats the recorded requests of a real client."""

import json
import os
import subprocess
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass

from front import Request
from rig import AUTHORITY, FILES, SCRATCH, Failure, address
from servers import files_url

RUNNERS = 32


@dataclass
class Fleet:
    requests: list[Request]
    #: How many requests a runner has under way.
    parallel: int
    #: With HTTP/2, they share one connection.
    uses_http2: bool

    def install(self, url: str) -> float:
        """Returns the seconds of the slowest runner."""
        command = f"curl --disable --no-progress-meter --config - --parallel --parallel-max {self.parallel}".split()
        if not self.uses_http2:
            command.append("--parallel-immediate")
        script = "next\n".join(self.settings(number, url) for number in range(len(self.requests)))
        pipe = subprocess.PIPE
        with ExitStack() as stack, ThreadPoolExecutor(RUNNERS) as pool:
            runners = []
            for number in range(1, RUNNERS + 1):
                runner = subprocess.Popen(command, env={"PATH": os.environ["PATH"]}, stdin=pipe, stdout=pipe, text=True)
                stack.enter_context(runner)
                stack.callback(runner.kill)
                runners.append(runner)
                print(script.replace("RUNNER_ADDRESS", f"127.0.1.{number}"), file=runner.stdin, flush=True)
            # curl waits for the end of its settings.
            start = time.monotonic()
            outputs = list(pool.map(lambda runner: runner.communicate()[0], runners))
            seconds = time.monotonic() - start
        statuses = Counter(status for output in outputs for status in output.split())
        if statuses["200"] != RUNNERS * len(self.requests):
            raise Failure(f"the runners have got these statuses: {dict(statuses)}")
        return seconds

    def settings(self, number: int, url: str) -> str:
        """curl's settings for one request."""
        request = self.requests[number]
        base = files_url(url) if request.headers["host"] == address(FILES) else url
        kept = ("accept", "content-", "user-agent")
        settings = [
            ("url", base + request.target),
            *(("header", f"{name}: {value}") for name, value in request.headers.items() if name.startswith(kept)),
            ("cacert", str(AUTHORITY)),
            ("interface", "host!RUNNER_ADDRESS"),
            ("max-time", "300"),
            ("output", "/dev/null"),
            ("write-out", "%{http_code}\n"),
        ]
        if request.body:
            body = SCRATCH / f"body-{number}"
            body.write_bytes(request.body)
            settings.append(("data-binary", f"@{body}"))
        lines = [f"{name} = {json.dumps(value)}" for name, value in settings]
        return "\n".join([*lines, "http2" if self.uses_http2 else "http1.1", "globoff\n"])
