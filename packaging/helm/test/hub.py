"""A stand-in for Hugging Face with one model."""

import hashlib
import json
import random
import re
import socket
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

MODEL = "acme/model"
COMMIT = "0123456789abcdef0123456789abcdef01234567"
# The weights are large enough for a cluster to stripe them.
FILES = {"config.json": b"{}", "model.safetensors": random.Random(1).randbytes(34 << 20)}
DIGESTS = {name: hashlib.sha256(body).hexdigest() for name, body in FILES.items()}
TREE = [
    {"type": "file", "path": name, "size": len(body), "oid": DIGESTS[name][:40], "lfs": {"oid": DIGESTS[name], "size": len(body)}}
    for name, body in FILES.items()
]


class Hub(ThreadingHTTPServer):
    address_family = socket.AF_INET6

    def __init__(self) -> None:
        super().__init__(("::", 0), Handler)
        self.token: str | None = None
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def stop(self) -> None:
        self.shutdown()
        self.server_close()


class Handler(BaseHTTPRequestHandler):
    server: Hub

    def do_GET(self) -> None:
        name = self.path.rpartition("/")[2]
        if self.server.token and self.headers["Authorization"] != f"Bearer {self.server.token}":
            self.reply(401, b"", {})
        elif self.path.startswith(f"/api/models/{MODEL}"):
            about = {"id": MODEL, "sha": COMMIT, "siblings": [{"rfilename": name} for name in FILES]}
            self.reply(200, json.dumps(TREE if "/tree/" in self.path else about).encode(), {"Content-Type": "application/json"})
        elif name in FILES:
            body, headers = FILES[name], {"ETag": f'"{DIGESTS[name]}"', "X-Repo-Commit": COMMIT, "Accept-Ranges": "bytes"}
            if wanted := re.fullmatch(r"bytes=(\d+)-(\d*)", self.headers.get("Range", "")):
                first, last = int(wanted[1]), min(int(wanted[2] or len(body)), len(body) - 1)
                self.reply(206, body[first : last + 1], headers | {"Content-Range": f"bytes {first}-{last}/{len(body)}"})
            else:
                self.reply(200, body, headers)
        else:
            self.reply(404, b"", {})

    do_HEAD = do_GET

    def reply(self, status: int, body: bytes, headers: dict[str, str]) -> None:
        self.send_response_only(status)
        for name, value in (headers | {"Content-Length": str(len(body))}).items():
            self.send_header(name, value)
        try:
            self.end_headers()
            if self.command == "GET":
                self.wfile.write(body)
        except ConnectionError:
            pass  # The node drops a download when it changes to ranges.
