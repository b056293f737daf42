"""The secrets of a release: those of the release before it, and those in the clone's file.

Git does not carry that file, so it may be incomplete or outdated. A secret that it lacks therefore
stays. A release also remembers a digest of each value that was replaced or removed, so that no
file brings one back unnoticed.

A value is kept as an env file has it, since only Compose resolves its escapes and variables.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple

from replog.deploy import env_file
from replog.deploy.host import Failure, Host

_LINE: Final = re.compile(
    r"""[ \t]*(?:(?:export[ \t]+)?(?P<name>[\w.-]+)[ \t]*
        (?:[=:][ \t]*(?P<value>"(?:\\.|[^"\\])*"|'(?:\\.|[^'\\])*'|(?![ \t"'])[^\n]*?(?=[ \t]\#|[ \t\r]*$)))?
    )?[ \t\r]*(?:\#[^\n]*)?(?:\n|\Z)""",
    re.VERBOSE | re.DOTALL | re.MULTILINE,
)
"""A blank line, a comment or an assignment. A value in quotes may have several lines."""


class Secrets(NamedTuple):
    values: Mapping[str, str]
    retired: Sequence[str]
    """The digests of the values that were replaced or removed."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Confirmed:
    """The secrets that the options of one command name."""

    removed: Collection[str] = ()
    reused: Collection[str] = ()


def read(host: Host, path: str) -> dict[str, str]:
    """Return the secrets in a file. Raises `Failure`, which never quotes it."""
    host.check_plain_text(path)
    text, position, values = host.read(path) or "", 0, {}
    while position < len(text):
        if (line := _LINE.match(text, position)) is None:
            number = text.count("\n", 0, position) + 1
            raise Failure(f"line {number} of {path} is not of the form NAME=VALUE, or has an unmatched quote")
        position, name = line.end(), line["name"]
        if line["value"] is not None:
            values[name] = _normalized(line["value"])
        elif name and (given := env_file.setting(host, name)):  # Compose takes a bare name from there
            values[name] = quoted(given)
    return values


def _normalized(written: str) -> str:
    """Give equal values the same form, unless only Compose knows what they mean."""
    inner = written[1:-1] if written.startswith(("'", '"')) else written.strip()
    return written if re.search(r"[\\$']", inner) else quoted(inner)


def quoted(value: str) -> str:
    """Return the form in which Compose reads exactly this value."""
    if re.fullmatch(r"[\w./:+=,@-]*", value):
        return value
    return '"{}"'.format(re.sub(r'([\\"$])', r"\\\1", value)) if re.search(r"[\\']", value) else f"'{value}'"


def resolved(values: Mapping[str, str], variables: Mapping[str, str]) -> dict[str, str]:
    """Replace each value that refers to the shell's variables by the one in a container."""
    referring = (name for name, value in values.items() if "$" in value and not value.startswith("'"))
    return {**values, **{name: quoted(variables[name]) for name in referring if name in variables}}


def _digest(name: str, value: str) -> str:
    return hashlib.sha256(f"{name}={value}".encode(errors="surrogateescape")).hexdigest()[:16]


def outdated(present: Secrets, own: Mapping[str, str]) -> list[str]:
    """Return the names whose value in `own` is one that a release has replaced or removed."""
    changed = (name for name, value in own.items() if present.values.get(name) != value)
    return [name for name in changed if _digest(name, own[name]) in present.retired]


def merged(present: Secrets, own: Mapping[str, str], removed: Collection[str] = ()) -> Secrets:
    """Add or change the secrets in `own`. Those come last, since they may refer to the others."""
    values = {name: value for name, value in present.values.items() if name not in {*own, *removed}} | dict(own)
    known = {*present.retired, *(_digest(*each) for each in present.values.items())}
    return Secrets(values, sorted(known - {_digest(*each) for each in values.items()}))


def check(present: Secrets, own: Mapping[str, str], confirmed: Confirmed, path: str) -> None:
    """Raise `Failure` unless the file at `path`, which has `own`, may be deployed."""
    for name in confirmed.removed:
        if name in own:
            raise Failure(f"{path} still sets {name}; delete that line, and repeat the command")
        if name not in present.values:  # a misspelling would leave the secret in place
            raise Failure(f"the nodes have no secret {name}. They have {', '.join(present.values) or 'none'}")
    if names := [name for name in outdated(present, own) if name not in confirmed.reused]:
        options = " ".join(f"--reuse-secret {name}" for name in names)
        raise Failure(
            f"{path} has values that a release has since replaced or removed: {', '.join(names)}. Delete those lines"
            f" to keep what the nodes have. To deploy the former values again, add {options}"
        )


def describe_change(former: Mapping[str, str], new: Mapping[str, str]) -> str:
    """Name the secrets that differ, without their values; empty if none does."""
    parts = {
        "adds": new.keys() - former.keys(),
        "changes": {name for name in former.keys() & new.keys() if former[name] != new[name]},
        "removes": former.keys() - new.keys(),
    }
    return "; ".join(f"{verb} {', '.join(sorted(names))}" for verb, names in parts.items() if names)
