"""The variables in `.env`, which Compose reads too.

The last line for a name wins, so a change is appended and the user's own lines are never rewritten.
"""

from __future__ import annotations

import re
from typing import Final

from replog.deploy.host import Host

FILE: Final = ".env"
_ASSIGNMENT: Final = re.compile(r"""(?m)^[ \t]*(?:export +)?(\w+)[ \t]*=[ \t]*(?:"(.*?)"|'(.*?)'|(.*?)(?:\s+#.*)?$)""")


def parse(text: str) -> dict[str, str]:
    return {name: "".join(forms).strip() for name, *forms in _ASSIGNMENT.findall(text)}


def recorded(host: Host, path: str = FILE) -> dict[str, str]:
    """Return the variables that Compose gets from a file. Raises `Failure` if it cannot read it."""
    host.check_plain_text(path)
    return parse(host.read(path) or "")


def setting(host: Host, name: str) -> str:
    """Return the value that Compose uses: that of the shell, or else that of the file."""
    value = host.variable(name)
    return recorded(host).get(name, "") if value is None else value


def record(host: Host, values: dict[str, str], *, comment: str = "", path: str = FILE) -> None:
    host.check_plain_text(path)
    lines = [comment] if comment else []
    lines += [f"{name}={_quoted(value)}" for name, value in values.items()]
    host.append(path, "\n" + "\n".join(lines) + "\n")


def _quoted(value: str) -> str:
    """A path can contain characters that Compose would otherwise interpret."""
    return f"'{value}'" if re.search(r"[\s#$\\]", value) and "'" not in value else value
