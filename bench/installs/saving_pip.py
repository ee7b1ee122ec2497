"""Runs pip, and saves each project's page as `NAME.page`. Pip's own cache drops pages without an ETag."""

import runpy
from pathlib import Path

from pip._vendor.requests import PreparedRequest, Response, Session

plain_send = Session.send


def send(session: Session, request: PreparedRequest, **options: object) -> Response:
    response = plain_send(session, request, **options)
    if "simple.v1+json" in response.headers.get("Content-Type", ""):
        Path(request.url.split("/")[-2] + ".page").write_bytes(response.content)
    return response


Session.send = send
runpy.run_module("pip", run_name="__main__")
