"""Steps that run once, and whose results serve all later runs."""

import functools
import os
import pickle
from collections.abc import Callable
from pathlib import Path
from typing import TypeVar

from rig import DATA, make_empty, run

T = TypeVar("T")

#: Settings that keep clients from running the scripts of packages, and from requests that an install does not need.
QUIET = {
    "HF_HUB_DISABLE_TELEMETRY": "1",
    "HF_HUB_DISABLE_UPDATE_CHECK": "1",
    "PIP_DISABLE_PIP_VERSION_CHECK": "1",
    "npm_config_fund": "false",
    "npm_config_ignore_scripts": "true",
    "npm_config_update_notifier": "false",
}


def once(step: Callable[..., T]) -> Callable[..., T]:
    """Gives a step an empty folder as its first argument, and saves its result there."""

    @functools.cache
    def result(*arguments: str) -> T:
        folder = DATA / "-".join([step.__name__, *arguments])
        saved = folder / "result.pickle"
        if not saved.exists():
            print(f"preparing {folder}", flush=True)
            make_empty(folder)
            partial = saved.with_suffix(".partial")
            partial.write_bytes(pickle.dumps(step(folder, *arguments)))
            partial.rename(saved)
        value: T = pickle.loads(saved.read_bytes())
        return value

    return result


def fetch(folder: Path, *command: str | Path) -> bytes:
    """Runs a client with the caller's settings, which choose the registry."""
    npm = {"npm_config_audit": "false", "npm_config_cache": str(folder / "cache")}
    return run(*command, cwd=folder, env={**os.environ, **QUIET, **npm})
