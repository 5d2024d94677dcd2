"""Check that this machine can start a program, before it takes a turn that other machines would then skip."""

import os
import re
import shutil
from typing import Final

from coord.cli.common.exit_codes import ExitCode, Failure

HEADER_BYTES: Final = 256  # as many as Linux reads to find the interpreter of a script
# A carriage return is a part of the name, as it is for the kernel. A call of env(1) with options is not followed.
_SHEBANG: Final = re.compile(r"#![ \t]*(?:/usr/bin/env[ \t]+(?=\w[^ \t\n=]*\n))?(?P<interpreter>[^ \t\n]+)")


def require_runnable(program: str) -> None:
    """Raise `Failure` if the program, or the interpreter in its `#!` line, is missing or not executable."""
    path = _find_executable(program, f"cannot run {program}: it")
    try:
        with open(path, "rb") as file:
            header = file.read(HEADER_BYTES)
    except PermissionError:  # a binary need not be readable
        return

    if shebang := _SHEBANG.match(os.fsdecode(header)):
        interpreter = shebang["interpreter"]
        _find_executable(interpreter, f"cannot run {program}: its interpreter {interpreter!r}")
    elif b"\0" not in header:
        raise Failure(f"cannot run {program}: a script must begin with a line such as #!/bin/sh", ExitCode.CANNOT_RUN)


def _find_executable(name: str, subject: str) -> str:
    """Return the path of an executable file, or raise a `Failure` whose message begins with `subject`."""
    if path := shutil.which(name):
        return path
    if shutil.which(name, mode=os.F_OK) or ("/" in name and os.path.isdir(name)):
        raise Failure(f"{subject} is not executable", ExitCode.CANNOT_RUN)
    raise Failure(f"{subject} does not exist", ExitCode.NOT_FOUND)
