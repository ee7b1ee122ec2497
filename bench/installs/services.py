"""Stand-ins for the services, with the redirects and lifetimes of the public ones."""

import gzip
import hashlib
import json
import re
import time
from urllib.parse import unquote

import projects
from front import Reply, Request, Service
from projects import ABBREVIATED, IMAGE, MODEL, Project, sha256
from rig import FILES, ORIGIN

COMMIT = "0123456789abcdef0123456789abcdef01234567"
OCI = "application/vnd.oci.image."


def stand_in(kind: str) -> Service:
    """The service behind a mirror of this kind."""
    if kind == "npm":
        return Packages(projects.web_project(), max_age=300).answer
    if kind == "pypi":
        return Packages(projects.python_project(), max_age=600).answer
    if kind == "huggingface":
        return Hub(projects.model()).answer
    return Registry(projects.image()).answer


class Packages:
    """A registry of npm, or an index of Python."""

    def __init__(self, project: Project, max_age: int) -> None:
        self.project = project
        self.max_age = max_age

    def answer(self, request: Request) -> Reply:
        path = path_of(request)
        if request.method == "POST":
            return as_json({})  # npm's audit finds nothing.
        if body := self.project.files.get(path):
            return as_file(request, body, str(len(body)), {"Cache-Control": "public, immutable, max-age=31557600"})
        if not (forms := self.project.documents.get(path)):
            return Reply(404)
        is_abbreviated = ABBREVIATED in forms and ABBREVIATED in request.headers.get("accept", "")
        form = ABBREVIATED if is_abbreviated else next(iter(forms))
        edition = request.day if path in self.project.daily else 0
        tag = f'"{len(forms[form])}-{edition}"'
        headers = {
            "Content-Type": form,
            "ETag": f"W/{tag}",
            "Cache-Control": f"public, max-age={self.max_age}",
            "Vary": "Accept-Encoding, Accept",
        }
        if tag in request.headers.get("if-none-match", ""):
            return Reply(304, headers)
        if "gzip" in request.headers.get("accept-encoding", ""):
            return Reply(200, {**headers, "Content-Encoding": "gzip"}, forms[form])
        return Reply(200, headers, gzip.decompress(forms[form]))


class Bucket:
    """Files by their SHA-256, behind signed URLs that are good only for GET."""

    def __init__(self) -> None:
        self.files: dict[str, bytes] = {}

    def add(self, body: bytes) -> str:
        digest = sha256(body)
        self.files[digest] = body
        return digest

    def link(self, request: Request, digest: str) -> str:
        return f"{FILES}/bucket/{digest}?Expires={request.time_of_day() + 3600}&Signature={time.time_ns()}"

    def answer(self, request: Request) -> Reply:
        if request.method != "GET" or "Signature=" not in request.target:
            return Reply(403)
        digest = path_of(request).removeprefix("/bucket/")
        return as_file(request, self.files[digest], digest[:32], {})


class Hub:
    """A hub with one commit of one model."""

    def __init__(self, files: dict[str, bytes]) -> None:
        self.files = files
        self.bucket = Bucket()
        self.oids = {name: hashlib.sha1(b"blob %d\0%s" % (len(body), body)).hexdigest() for name, body in files.items()}
        self.large = {name: self.bucket.add(files[name]) for name in files if name.endswith(".safetensors")}

    def answer(self, request: Request) -> Reply:
        path = path_of(request)
        if path.startswith("/bucket/"):
            return self.bucket.answer(request)
        if found := re.fullmatch(f"/(?:{MODEL}/resolve|api/resolve-cache/models/{MODEL})/[^/]+/(.+)", path):
            return self.resolve(request, found[1])
        match path.removeprefix(f"/api/models/{MODEL}").split("/")[1:2]:
            case [] | ["revision"]:
                siblings = [{"rfilename": name} for name in self.files]
                return as_json({"id": MODEL, "sha": COMMIT, "private": False, "siblings": siblings})
            case ["tree"]:
                return as_json([self.entry(name) for name in self.files])
            case ["paths-info"]:
                wanted = re.split('[=&"]', unquote(request.body))
                return as_json([self.entry(name) for name in self.files if name in wanted])
            case ["auth-check"]:
                return as_json({})
        return Reply(404)

    def entry(self, name: str) -> dict[str, object]:
        size = len(self.files[name])
        entry = {"type": "file", "path": name, "oid": self.oids[name], "size": size}
        if digest := self.large.get(name):
            entry["lfs"] = {"oid": digest, "size": size, "pointerSize": 134}
        return entry

    def resolve(self, request: Request, name: str) -> Reply:
        headers = {"X-Repo-Commit": COMMIT}
        if name not in self.files:
            return Reply(404, {**headers, "X-Error-Code": "EntryNotFound"})
        if digest := self.large.get(name):
            headers |= {"X-Linked-ETag": f'"{digest}"', "X-Linked-Size": str(len(self.files[name]))}
            return Reply(302, {**headers, "Location": self.bucket.link(request, digest), "Cache-Control": "no-store"})
        if request.target.startswith("/api/"):
            return as_file(request, self.files[name], self.oids[name], headers)
        location = f"/api/resolve-cache/models/{MODEL}/{COMMIT}/{name}"
        return Reply(307, {**headers, "Location": location, "X-Linked-ETag": f'"{self.oids[name]}"'})


class Registry:
    """A registry with a token service and one image, whose tag is `1`."""

    def __init__(self, layers: dict[str, bytes]) -> None:
        self.bucket = Bucket()
        platform = {"architecture": "amd64", "os": "linux"}
        config = json.dumps({**platform, "rootfs": {"type": "layers", "diff_ids": list(layers)}})
        manifest = self.add_manifest(
            "manifest.v1+json",
            config=self.add("config.v1+json", config.encode()),
            layers=[self.add("layer.v1.tar+gzip", body) for body in layers.values()],
        )
        index = self.add_manifest("index.v1+json", manifests=[{**manifest, "platform": platform}])
        self.tags = {"1": str(index["digest"])}

    def add(self, form: str, body: bytes) -> dict[str, object]:
        return {"mediaType": OCI + form, "digest": f"sha256:{self.bucket.add(body)}", "size": len(body)}

    def add_manifest(self, form: str, **fields: object) -> dict[str, object]:
        return self.add(form, json.dumps({"schemaVersion": 2, "mediaType": OCI + form, **fields}).encode())

    def answer(self, request: Request) -> Reply:
        path = path_of(request)
        if path.startswith("/bucket/"):
            return self.bucket.answer(request)
        if path == "/token":
            return as_json({"token": "pull", "expires_in": 300})
        if request.headers.get("authorization") != "Bearer pull":
            scope = "" if path == "/v2/" else f',scope="repository:{IMAGE}:pull"'
            return Reply(401, {"WWW-Authenticate": f'Bearer realm="{ORIGIN}/token",service="stand-in"{scope}'})
        if path == "/v2/":
            return as_json({})
        action, _, reference = path.removeprefix(f"/v2/{IMAGE}/").partition("/")
        digest = self.tags.get(reference, reference).removeprefix("sha256:")
        if action not in ("blobs", "manifests") or not (body := self.bucket.files.get(digest)):
            return Reply(404)
        if action == "blobs" and request.method == "GET":
            return Reply(307, {"Location": self.bucket.link(request, digest)})
        headers = {"Docker-Content-Digest": f"sha256:{digest}"}
        if action == "manifests":
            headers["Content-Type"] = json.loads(body)["mediaType"]
        return as_file(request, body, f"sha256:{digest}", headers)


def path_of(request: Request) -> str:
    return unquote(request.target.partition("?")[0])


def as_json(value: object) -> Reply:
    return Reply(200, {"Content-Type": "application/json"}, json.dumps(value).encode())


def as_file(request: Request, body: bytes, tag: str, headers: dict[str, str]) -> Reply:
    """The whole body, or the one range that the request asks for."""
    headers = {"Content-Type": "application/octet-stream", "Accept-Ranges": "bytes", "ETag": f'"{tag}"', **headers}
    if not (wanted := re.fullmatch(r"bytes=(\d+)-(\d*)", request.headers.get("range", ""))):
        return Reply(200, headers, body)
    first = int(wanted[1])
    last = min(int(wanted[2] or len(body)), len(body) - 1)
    if first > last:
        return Reply(416, {"Content-Range": f"bytes */{len(body)}"})
    return Reply(206, {**headers, "Content-Range": f"bytes {first}-{last}/{len(body)}"}, body[first : last + 1])
