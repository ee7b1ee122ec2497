"""Becomes the process of a container. It is started in new namespaces, with its description in JSON as the argument."""

import ctypes
import errno
import json
import os
import resource
import socket
import struct
import subprocess
import sys
from pathlib import Path

PR_SET_SECCOMP, PR_SET_NO_NEW_PRIVS, SECCOMP_MODE_FILTER = 22, 38, 2
IO_URING_SETUP = 425


def mount(*arguments: str | Path) -> None:
    subprocess.run(["mount", *arguments], check=True)


def forbid_io_uring() -> None:
    """Installs the part of the seccomp profile RuntimeDefault that matters to the node."""
    load, jump_if_equal, leave, fail, allow = 0x20, 0x15, 0x06, 0x0005_0000, 0x7FFF_0000
    steps = [(load, 0, 0, 0), (jump_if_equal, 0, 1, IO_URING_SETUP), (leave, 0, 0, fail | errno.EPERM), (leave, 0, 0, allow)]
    code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *step) for step in steps))
    program = struct.pack("HP", len(steps), ctypes.addressof(code))
    prctl = ctypes.CDLL(None, use_errno=True).prctl
    if prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) or prctl(PR_SET_SECCOMP, SECCOMP_MODE_FILTER, program):
        raise OSError(ctypes.get_errno(), "the seccomp filter was refused")


def main() -> None:
    spec = json.loads(sys.argv[1])
    root, security = Path(spec["root"]), spec["security"]
    mount("-t", "tmpfs", "-o", "mode=755", "image", root)
    system = [(path, path, True) for path in ("/usr", "/bin", "/lib", "/lib64", "/etc/ssl", "/dev") if os.path.exists(path)]
    for source, path, is_read_only in system + spec["mounts"]:
        target = root / path.lstrip("/")
        target.parent.mkdir(parents=True, exist_ok=True)
        if os.path.isdir(source):
            target.mkdir()
        else:
            target.touch()
        mount("-o", "bind,ro" if is_read_only else "bind", source, target)
    for kind, name in (("proc", "proc"), ("sysfs", "sys")):
        (root / name).mkdir()
        mount("-t", kind, kind, root / name)
    for name, text in spec["etc"].items():
        (root / "etc" / name).write_text(text)
    if security["readOnlyRootFilesystem"]:
        mount("-o", "remount,ro", root)
    socket.sethostname(spec["hostname"])
    # The lowest limit that container runtimes pass on.
    resource.setrlimit(resource.RLIMIT_MEMLOCK, (65536, 65536))
    forbid_io_uring()
    os.chroot(root)
    os.chdir(spec["directory"])
    os.setgroups([security["fsGroup"]])
    os.setgid(security["runAsGroup"])
    os.setuid(security["runAsUser"])
    os.execve("/usr/bin/env", ["env", *spec["command"]], spec["env"])


if __name__ == "__main__":
    main()
