"""Serves stand-ins over HTTP as if they were far away."""

import contextlib
import socket
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from rig import FILES_PORT, NIGHT_SECONDS, ORIGIN_PORT

CONNECTION_BYTES_PER_SECOND = 25e6
LINK_BYTES_PER_SECOND = 100e6
FIRST_WINDOW_BYTES = 64_000
#: The round trips of TCP and TLS.
HANDSHAKES = 2


@dataclass
class Request:
    method: str
    target: str
    #: The names are in lower case.
    headers: dict[str, str]
    body: bytes
    #: The number of nights that have passed.
    day: int

    def time_of_day(self) -> int:
        return int(time.time()) + self.day * NIGHT_SECONDS


@dataclass
class Reply:
    status: int
    headers: dict[str, str] = field(default_factory=dict)
    body: bytes = b""


Service = Callable[[Request], Reply]


class Link:
    """The way to a service, which has one port for its API and one for its files."""

    def __init__(self, service: Service, round_trip_ms: int) -> None:
        self.service = service
        self.round_trip = round_trip_ms / 1000
        self.day = 0
        self.requests: list[Request] = []
        self.sockets: list[socket.socket] = []
        self.sent_bytes = 0
        self.free_at = 0.0
        self.lock = threading.Lock()
        self.listeners = [Listener(self, port) for port in (ORIGIN_PORT, FILES_PORT)]

    def begin_day(self, day: int) -> None:
        """Also closes all connections, because none would last a night."""
        self.day = day
        self.requests = []
        while self.sockets:
            with contextlib.suppress(OSError):
                self.sockets.pop().shutdown(socket.SHUT_RDWR)

    def carry(self, length: int) -> None:
        """Waits for these bytes' turn on the link, which all connections share."""
        with self.lock:
            self.sent_bytes += length
            arrival = max(self.free_at, time.monotonic()) + length / LINK_BYTES_PER_SECOND
            self.free_at = arrival
        wait_until(arrival)

    def close(self) -> None:
        for listener in self.listeners:
            listener.shutdown()
            listener.server_close()


class Listener(ThreadingHTTPServer):
    request_queue_size = 1024

    def __init__(self, link: Link, port: int) -> None:
        super().__init__(("127.0.0.1", port), Connection)
        self.link = link
        threading.Thread(target=self.serve_forever, args=[0.05], daemon=True).start()


class Connection(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    server: Listener

    def handle(self) -> None:
        self.link = self.server.link
        self.link.sockets.append(self.connection)
        self.window = FIRST_WINDOW_BYTES
        self.handshakes = HANDSHAKES
        with contextlib.suppress(ConnectionError):
            super().handle()

    def answer(self) -> None:
        headers = {name.lower(): value for name, value in self.headers.items()}
        body = self.rfile.read(int(headers.get("content-length", 0)))
        request = Request(self.command, self.path, headers, body, self.link.day)
        self.link.requests.append(request)
        time.sleep(self.link.round_trip * (1 + self.handshakes))
        self.handshakes = 0
        reply = self.link.service(request)
        fields = {"Date": self.date_time_string(request.time_of_day()), **reply.headers}
        if reply.status != 304:
            fields["Content-Length"] = str(len(reply.body))
        lines = "".join(f"{name}: {value}\r\n" for name, value in fields.items())
        self.send(f"HTTP/1.1 {reply.status} {self.responses[reply.status][0]}\r\n{lines}\r\n".encode())
        if request.method != "HEAD":
            self.send(reply.body)

    do_GET = do_HEAD = do_POST = answer

    def log_message(self, format: str, *args: object) -> None:
        """Prints nothing, because skopeo tries TLS first, which is a bad request here."""

    def send(self, data: bytes) -> None:
        """Sends a window in each round trip. It doubles until the connection has its full rate."""
        largest_window = int(CONNECTION_BYTES_PER_SECOND * self.link.round_trip)
        rest = memoryview(data)
        due = time.monotonic()
        while piece := rest[: self.window]:
            wait_until(due)
            self.link.carry(len(piece))
            self.connection.sendall(piece)
            rest = rest[len(piece) :]
            due = max(due + self.link.round_trip, time.monotonic())
            self.window = min(self.window + len(piece), largest_window)


def wait_until(moment: float) -> None:
    # A shorter sleep would mostly measure the scheduler.
    if (seconds := moment - time.monotonic()) > 0.0005:
        time.sleep(seconds)
