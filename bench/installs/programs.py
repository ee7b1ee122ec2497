"""Installs the clients and the rivals."""

import shutil
import sys
from pathlib import Path

from prepare import fetch, once
from rig import TOP, Failure, run

#: Each program with its packages.
FROM_NPM = {"npm": "npm@11.19.1", "pnpm": "pnpm@10.34.11", "verdaccio": "verdaccio@6.8.0"}
FROM_PYPI = {
    "pip": ["pip==26.3.1"],
    "uv": ["uv==0.14.0"],
    "hf": ["huggingface_hub==2.9.0"],
    "gunicorn": ["proxpi==1.3.1", "gunicorn"],
    "olah-cli": ["olah==0.5.4"],
}
FROM_DEBIAN = {"tc": "iproute2"} | {name: name for name in ("curl", "openssl", "nginx", "docker-registry", "skopeo")}


def install_all() -> None:
    if not shutil.which("npm"):
        raise Failure("npm is not on the PATH; install Node.js 26 or later")
    if missing := [package for name, package in FROM_DEBIAN.items() if not shutil.which(name)]:
        from_debian(missing)
    for name in [*FROM_NPM, *FROM_PYPI]:
        program(name)


def program(name: str) -> Path:
    """The path of a program from npm or PyPI."""
    return (from_npm(FROM_NPM[name]) if name in FROM_NPM else from_pypi(*FROM_PYPI[name])) / name


def python() -> Path:
    """The interpreter for which wheels are fetched and installed."""
    return program("uv").with_name("python")


@once
def wall_clock(folder: Path) -> Path:
    """The library by which the tests set the time of day of a process ahead."""
    library = folder / "wall_clock.so"
    run("cc", "-O2", "-shared", "-fPIC", TOP / "crates/straightway/tests/cluster/wall_clock.c", "-o", library)
    return library


@once
def from_npm(folder: Path, package: str) -> Path:
    fetch(folder, "npm", "install", "--prefix", ".", package)
    return folder / "node_modules/.bin"


@once
def from_pypi(folder: Path, *packages: str) -> Path:
    run(sys.executable, "-m", "venv", folder)
    fetch(folder, folder / "bin/pip", "install", *packages)
    return folder / "bin"


def from_debian(packages: list[str]) -> None:
    print(f"installing {packages} (apt-get install); the services they bring are not started")
    policy = Path("/usr/sbin/policy-rc.d")
    is_ours = not policy.exists()
    try:
        if is_ours:
            policy.write_text("#!/bin/sh\nexit 101\n")
            policy.chmod(0o755)
        run("apt-get", "update", "-q")
        run("apt-get", "install", "-y", "-q", *packages)
    finally:
        if is_ours:
            policy.unlink(missing_ok=True)
