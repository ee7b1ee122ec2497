"""Fetches the projects with the ordinary clients, and points their links at the stand-ins."""

import base64
import gzip
import hashlib
import json
import re
import shutil
import zipfile
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any
from urllib.parse import unquote, urljoin, urlsplit

from prepare import fetch, once
from programs import program, python
from rig import DATA, FILES, ORIGIN, Failure, run

WEB = {
    "vite": "7",
    "@vitejs/plugin-react": "5",
    "react": "19",
    "react-dom": "19",
    "@types/react": "19",
    "typescript": "5",
    "eslint": "9",
    "typescript-eslint": "8",
    "jest": "29",
    "prettier": "3",
}
PYTHON = [
    "fastapi",
    "uvicorn",
    "sqlalchemy",
    "alembic",
    "pydantic-settings",
    "pandas",
    "scikit-learn",
    "boto3",
    "requests",
    "httpx",
    "jinja2",
    "pytest",
    "ruff",
]
MODEL = "sentence-transformers/all-MiniLM-L6-v2"
MODEL_FILES = [
    "config.json",
    "config_sentence_transformers.json",
    "modules.json",
    "sentence_bert_config.json",
    "README.md",
    "vocab.txt",
    "special_tokens_map.json",
    "tokenizer.json",
    "tokenizer_config.json",
    "1_Pooling/config.json",
    "model.safetensors",
]
IMAGE = "team/app"

#: A package with at least this number of versions is taken to have a release every day.
DAILY_VERSIONS = 1000
FULL = "application/json"
ABBREVIATED = "application/vnd.npm.install-v1+json"
SIMPLE = "application/vnd.pypi.simple.v1+json"
ABBREVIATED_FIELDS = ["name", "version", "deprecated", "dependencies", "optionalDependencies", "devDependencies", "bundleDependencies", "bin", "peerDependencies", "peerDependenciesMeta", "directories", "dist", "engines", "funding", "cpu", "os", "_hasShrinkwrap", "hasInstallScript"]


@dataclass
class Project:
    """A project's own files, and its packages by their paths at the service."""

    manifest: str = ""
    lock: str = ""
    files: dict[str, bytes] = field(default_factory=dict)
    #: The compressed forms of each document, by media type.
    documents: dict[str, dict[str, bytes]] = field(default_factory=dict)
    #: The documents that change overnight.
    daily: set[str] = field(default_factory=set)


@once
def web_project(folder: Path) -> Project:
    project = Project(json.dumps({"name": "project", "version": "1.0.0", "dependencies": WEB}))
    (folder / "package.json").write_text(project.manifest)
    fetch(folder, program("npm"), "install", "--omit-lockfile-registry-resolved=false")
    registry = fetch(folder, program("npm"), "config", "get", "registry").decode().strip().rstrip("/")
    project.lock = (folder / "package-lock.json").read_text().replace(registry, ORIGIN)
    if re.search(f'"resolved": "(?!{ORIGIN})', project.lock):
        raise Failure("npm's registry links to tarballs on another host; set one that serves them itself")
    bodies = {unquote(url.removeprefix(registry)): body for url, body in read_npm_cache(folder).items()}
    project.files = {path: body for path, body in bodies.items() if path.endswith(".tgz")}
    for path in bodies.keys() - project.files.keys():
        text = gzip.decompress(bodies[path]) if bodies[path].startswith(b"\x1f\x8b") else bodies[path]
        add_npm_package(project, path, json.loads(text.replace(registry.encode(), ORIGIN.encode())))
    return project


@once
def python_project(folder: Path) -> Project:
    pip = Path(__file__).with_name("saving_pip.py")
    fetch(folder, python(), pip, "download", "--only-binary=:all:", "--no-cache-dir", *PYTHON)
    project = Project()
    versions = {}
    for wheel in sorted(folder.glob("*.whl")):
        name, version, *_ = wheel.name.split("-")
        versions[normalized(name)] = version
        add_python_package(project, normalized(name), version, wheel)
    index = {"meta": {"api-version": "1.0"}, "projects": [{"name": name} for name in versions]}
    project.documents["/simple/"] = {SIMPLE: compressed(index)}
    minor = run(python(), "--version").decode().split(".")[1]
    pins = [f"{name}=={version}" for name, version in versions.items()]
    project.manifest = f"""
        [project]
        name = "project"
        version = "1"
        requires-python = "==3.{minor}.*"
        dependencies = {PYTHON}
        [tool.uv]
        environments = ["sys_platform == 'linux'"]
        constraint-dependencies = {pins}
    """
    return project


@once
def model(folder: Path) -> dict[str, bytes]:
    fetch(folder, program("hf"), "download", "--local-dir", ".", MODEL, *MODEL_FILES)
    return {name: (folder / name).read_bytes() for name in MODEL_FILES}


@once
def image(_folder: Path) -> dict[str, bytes]:
    """The compressed layers of an image of the web project, by the digests of their content."""
    web_project()
    paths = [
        Path(shutil.which("node") or "node").resolve(),
        program("npm").resolve().parents[1],
        Path("/bin/bash"),
        Path("/usr/share/ca-certificates"),
        *(DATA / "web_project" / name for name in ("package.json", "package-lock.json", "node_modules")),
    ]
    archives = (run("tar", "-c", path.name, cwd=path.parent) for path in paths)
    return {f"sha256:{sha256(archive)}": gzip.compress(archive, 1, mtime=0) for archive in archives}


def sha256(body: bytes) -> str:
    return hashlib.sha256(body).hexdigest()


def normalized(name: str) -> str:
    return re.sub(r"[-_.]+", "-", name).lower()


def compressed(document: object) -> bytes:
    return gzip.compress(json.dumps(document, separators=(",", ":")).encode(), 6, mtime=0)


def read_npm_cache(folder: Path) -> dict[str, bytes]:
    """The cached bodies by their URLs. The longer form of a document replaces the shorter one."""
    cache = folder / "cache/_cacache"
    lines = (line for path in cache.glob("index-v5/*/*/*") for line in path.read_text().splitlines())
    entries = (json.loads(line.partition("\t")[2]) for line in lines if line)
    responses = (entry for entry in entries if entry["integrity"] and "url" in entry.get("metadata", {}))
    bodies = {}
    for entry in sorted(responses, key=lambda entry: entry["size"]):
        algorithm, digest = entry["integrity"].split()[0].split("-")
        name = base64.b64decode(digest).hex()
        content = cache / "content-v2" / algorithm / name[:2] / name[2:4] / name[4:]
        bodies[entry["metadata"]["url"]] = content.read_bytes()
    return bodies


def add_npm_package(project: Project, path: str, full: dict[str, Any]) -> None:
    versions = {}
    for number, version in full["versions"].items():
        versions[number] = {key: version[key] for key in version if key in ABBREVIATED_FIELDS}
        if version["dist"]["tarball"].removeprefix(ORIGIN) in project.files:
            project.documents[f"{path}/{number}"] = {FULL: compressed(version)}
    modified = full.get("time", {}).get("modified")
    abbreviated = {"name": full["name"], "dist-tags": full["dist-tags"], "versions": versions, "modified": modified}
    project.documents[path] = {FULL: compressed(full), ABBREVIATED: compressed(abbreviated)}
    if len(versions) >= DAILY_VERSIONS:
        project.daily.add(path)


def add_python_package(project: Project, name: str, version: str, wheel: Path) -> None:
    saved = wheel.with_name(f"{name}.page")
    if not saved.exists():
        raise Failure(f"pip has read no page of {name} as JSON; set an index that supports PEP 691")
    page = {**json.loads(saved.read_bytes()), "name": name}
    with zipfile.ZipFile(wheel) as archive:
        members = (path for path in archive.namelist() if re.fullmatch(r"[^/]+\.dist-info/METADATA", path))
        metadata = archive.read(next(members))
    page_path = f"/simple/{name}/"
    for file in page["files"]:
        path = urlsplit(urljoin(FILES + page_path, file["url"])).path
        file["url"] = FILES + path
        if file["filename"] == wheel.name:
            project.files[path] = wheel.read_bytes()
        # uv may ask for the metadata of any wheel of the version.
        if f"-{version}-" in file["filename"]:
            file["core-metadata"] = file["data-dist-info-metadata"] = {"sha256": sha256(metadata)}
            project.files[f"{path}.metadata"] = metadata
    project.documents[page_path] = {SIMPLE: compressed(page)}
    if len(page.get("versions", [])) >= DAILY_VERSIONS:
        project.daily.add(page_path)
