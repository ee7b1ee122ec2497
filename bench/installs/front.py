"""Serves a stand-in on the ports of the services, through an nginx that adds TLS and HTTP/2."""

import contextlib
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from process import Process
from rig import NIGHT_SECONDS, ORIGIN_PORT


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


class Front(ThreadingHTTPServer):
    """A service, which has one port for its API and one for its files."""

    request_queue_size = 4096

    def __init__(self, service: Service) -> None:
        super().__init__(("127.0.0.1", 0), Connection)
        self.service = service
        self.nginx = Process("front", ORIGIN_PORT)
        threading.Thread(target=self.serve_forever, args=[0.05], daemon=True).start()
        self.begin_day(0)

    def begin_day(self, day: int) -> None:
        """Starts a new nginx, because neither a connection nor a TLS session would last a night."""
        self.day = day
        self.requests: list[Request] = []
        self.nginx.close()
        self.nginx = Process("front", ORIGIN_PORT)
        self.nginx.start_nginx("front.conf", STAND_IN=f"127.0.0.1:{self.server_port}")

    def close(self) -> None:
        self.nginx.close()
        self.shutdown()
        self.server_close()


class Connection(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    server: Front

    def handle(self) -> None:
        with contextlib.suppress(ConnectionError):
            super().handle()

    def answer(self) -> None:
        headers = {name.lower(): value for name, value in self.headers.items()}
        body = self.rfile.read(int(headers.get("content-length", 0)))
        request = Request(self.command, self.path, headers, body, self.server.day)
        self.server.requests.append(request)
        reply = self.server.service(request)
        fields = {"Date": self.date_time_string(request.time_of_day()), **reply.headers}
        if reply.status != 304:
            fields["Content-Length"] = str(len(reply.body))
        self.send_response_only(reply.status)
        for name, value in fields.items():
            self.send_header(name, value)
        self.end_headers()
        if request.method != "HEAD":
            self.wfile.write(reply.body)

    do_GET = do_HEAD = do_POST = answer
