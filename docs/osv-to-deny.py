#!/usr/bin/env python3
"""Writes the malware in an all.zip of OSV as a deny_file for Straightway.

Prints a warning for each range, name or version that the file cannot express.
If it fails, the old file stays. docs/guides/bad-release.md shows its use.
"""

from __future__ import annotations

import argparse
import json
import os
import re
import sys
import tempfile
import zipfile
import zlib
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

MAX_RECORD_BYTES = 64 << 20
# The node refuses a longer entry or file.
MAX_ENTRY_BYTES = 400
MAX_FILE_BYTES = 128 << 20
# The node refuses a list in which a name has this word.
WILDCARD_WORD = "zq0star0qz"
# The node warns of such a name, unless a version follows it.
NAME_WITH_VERSION = r".*[-_/:]v?\d+\.\d.*"


class Ecosystem(NamedTuple):
    """OSV's name for a kind of mirror, and the names and versions that the node takes literally."""

    osv_name: str
    name: str
    version: str


# RustSec writes the lowest semantic version for OSV's 0.
FIRST_VERSIONS = {"0", "0.0.0-0"}
SEMVER = r"v?\d+\.\d+\.\d+(-[\w.-]+)?(\+[\w.-]+)?"
ECOSYSTEMS = {
    "npm": Ecosystem("npm", r"@[\w.~-]+/(?!\.\.?$)[\w.~-]+|(?![_.]|-$)[\w.~-]+", SEMVER),
    "pypi": Ecosystem("PyPI", r"[A-Za-z0-9][\w.-]*", r"v?\d[\w.!+-]*"),
    "crates": Ecosystem("crates.io", r"[\w-]{1,256}", SEMVER),
    "go": Ecosystem("Go", r"\w[\w.~-]*(/[\w~-][\w.~-]*)*", SEMVER),
    # A group without a dot could be read as a kind, as in npm:NAME.
    "maven": Ecosystem("Maven", r"[\w-]+\.[\w.-]+:[\w.-]+", r"[A-Za-z0-9][\w.+-]*"),
}


def fits(pattern: str, text: object) -> bool:
    return isinstance(text, str) and re.fullmatch(pattern, text, re.ASCII) is not None


def list_at(parent: dict[str, Any], key: str) -> list[Any]:
    value = parent.get(key) or []
    if not isinstance(value, list):
        raise TypeError(f"{key} is no list")
    return value


def warn(record_id: str, name: object, problem: str, value: object) -> None:
    # As JSON, a record's text cannot control the terminal.
    print(f"warning: {record_id}: {json.dumps(name)}: {problem}: {json.dumps(value)}", file=sys.stderr)


def bounds(version_range: dict[str, Any], kind: str) -> set[str]:
    """The versions of one kind of event. Their order in a record means nothing."""
    return {event[kind] for event in list_at(version_range, "events") if kind in event}


def is_plain(version_range: dict[str, Any]) -> bool:
    """Whether the bounds are versions, and no limit cuts the range."""
    return version_range.get("type") in ("SEMVER", "ECOSYSTEM") and bounds(version_range, "limit") <= {"*"}


def covers_all(version_range: dict[str, Any]) -> bool:
    has_end = bounds(version_range, "fixed") or bounds(version_range, "last_affected")
    return is_plain(version_range) and bool(FIRST_VERSIONS & bounds(version_range, "introduced")) and not has_end


def known_versions(version_range: dict[str, Any]) -> tuple[set[str], bool]:
    """The versions that a range names as affected, and whether it has no others."""
    if not is_plain(version_range):
        return set(), False
    first = bounds(version_range, "introduced")
    last = bounds(version_range, "last_affected")
    fixed = bounds(version_range, "fixed")
    return (first | last) - fixed - FIRST_VERSIONS, first == last and not first & FIRST_VERSIONS and not fixed


def is_malware(record: dict[str, Any], affected: dict[str, Any]) -> bool:
    """Whether a record calls a package malware, and not only vulnerable. Each database says so in its own way."""
    if record.get("withdrawn"):
        return False
    marks = [part.get(key) or {} for part in (record, affected) for key in ("database_specific", "ecosystem_specific")]
    return record["id"].startswith("MAL-") or any(
        "CWE-506" in list_at(mark, "cwe_ids") or "malicious" in list_at(mark, "categories") for mark in marks
    )


def entries(ecosystem: Ecosystem, record_id: str, affected: dict[str, Any]) -> Iterator[str]:
    """Yields NAME, or NAME@VERSION for each version, and warns of the rest."""
    name = affected["package"].get("name")
    if not fits(ecosystem.name, name) or len(name + "@*") > MAX_ENTRY_BYTES or WILDCARD_WORD in name.lower():
        warn(record_id, name, "left out", "invalid name")
        return
    ranges = list_at(affected, "ranges")
    # GitHub states the end of a range here if it knows no fixed version, as in "< 1.0.3".
    end = (affected.get("database_specific") or {}).get("last_known_affected_version_range")
    if not end and any(map(covers_all, ranges)):
        yield f"{name}@*" if fits(NAME_WITH_VERSION, name) else name
        return
    versions = list(list_at(affected, "versions"))
    if end:
        warn(record_id, name, "a range may have more versions, and ends at", end)
        if end.startswith("<="):
            versions.append(end[2:].strip())
    for version_range in ranges:
        known, is_complete = known_versions(version_range)
        versions += known
        if not is_complete and not end:
            warn(record_id, name, "a range may have more versions", version_range.get("events"))
    if not versions:
        warn(record_id, name, "left out", "no version is named")
    for version in versions:
        entry = f"{name}@{version}"
        if fits(ecosystem.version, version) and len(entry) <= MAX_ENTRY_BYTES:
            yield entry
        else:
            warn(record_id, name, "left out an invalid version", version)


def read_archive(ecosystem: Ecosystem, path: Path) -> dict[str, str]:
    """Maps each entry to the id of a record that names it."""
    denied: dict[str, str] = {}
    has_ecosystem = False
    with zipfile.ZipFile(path) as archive:
        for member in archive.infolist():
            if not member.filename.endswith(".json"):
                continue
            try:
                if member.file_size > MAX_RECORD_BYTES:
                    raise ValueError("it is too large")
                record = json.loads(archive.read(member))
                record_id = re.sub(r"[^A-Za-z0-9-]", "?", record["id"][:60])
                for affected in list_at(record, "affected"):
                    if (affected.get("package") or {}).get("ecosystem") == ecosystem.osv_name:
                        has_ecosystem = True
                        if is_malware(record, affected):
                            denied.update(dict.fromkeys(entries(ecosystem, record_id, affected), record_id))
            except (AttributeError, KeyError, TypeError, ValueError) as error:
                raise ValueError(f"{member.filename!a} is no record of OSV ({error})") from error
    # The archive of another ecosystem would empty the list.
    if not has_ecosystem:
        raise ValueError(f"it has no record for {ecosystem.osv_name}; fetch {ecosystem.osv_name}/all.zip")
    return denied


def replace(path: Path, text: str) -> None:
    """Replaces the file in one step, so that a reload never reads a part of it."""
    if len(text) > MAX_FILE_BYTES:
        raise ValueError("the list is longer than a node reads")
    with tempfile.TemporaryDirectory(dir=path.parent) as folder:
        new = Path(folder, path.name)
        with new.open("w", encoding="ascii") as file:
            file.write(text)
            file.flush()
            os.fsync(file.fileno())
        # The node may run as another user.
        new.chmod(0o644)
        new.replace(path)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("kind", choices=ECOSYSTEMS, help="the kind of the mirror")
    parser.add_argument("archive", type=Path, help="the all.zip of its ecosystem")
    parser.add_argument("output", type=Path, help="the deny_file, which is replaced")
    options = parser.parse_args()
    try:
        denied = read_archive(ECOSYSTEMS[options.kind], options.archive)
        lines = (f"{entry} # malware, see {denied[entry]}\n" for entry in sorted(denied))
        replace(options.output.resolve(), "".join(lines))
    except (OSError, EOFError, ValueError, zipfile.BadZipFile, zlib.error) as error:
        sys.exit(f"error: {options.archive} was not converted, and {options.output} is unchanged: {error}")
    print(f"{options.output}: {len(denied)} lines")


if __name__ == "__main__":
    main()
