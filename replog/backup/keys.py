"""The age keys of encrypted backups. They need the `age` extra. No error repeats a key."""

from __future__ import annotations

import hashlib
import os
import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

from replog.config import MIB
from replog.errors import ConfigError
from replog.text import decoding
from replog.validation import parsing

IdentityArgument = str | os.PathLike[str] | Sequence[str | os.PathLike[str]]
"""Paths of key files, or their contents."""

_RECIPIENTS_MAX: Final = 100
_PRIVATE_KEY: Final = re.compile(r"AGE-SECRET-KEY-(PQ-)?1|PRIVATE KEY-", re.IGNORECASE)
_KEYGEN_MESSAGES: Final = ("Public key:", "age-keygen:")
"""Its standard error is often saved with the key."""
_HIDDEN: Final = "..."


@dataclass(frozen=True, slots=True, kw_only=True)
class Recipients:
    """The public keys to which files are encrypted. Without any, they are not encrypted."""

    keys: tuple[Any, ...] = field(default=(), repr=False)
    fingerprint: str = ""
    """Identifies the set without revealing it; empty if it is empty."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Identities:
    """The private keys with which files are read."""

    keys: tuple[Any, ...] = field(default=(), repr=False)
    allows_unencrypted: bool = True


NO_RECIPIENTS: Final = Recipients()
NO_IDENTITIES: Final = Identities()


def parse_recipients(source: str, values: str | Sequence[str]) -> Recipients:
    """Parse the setting or argument `source`. Raises `ConfigError`."""
    keys = {}
    for value in _listed(source, values):
        # An empty one, as from an unset variable, must not turn encryption off.
        for text in (parsing.items(source, value) if isinstance(value, str) else None) or [""]:
            age = _library(source)
            try:
                key = age.x25519.Recipient.from_str(text)
            except (age.RecipientError, UnicodeError):
                defect = "a private key" if _PRIVATE_KEY.search(text) else "empty, mistyped or of another kind"
                allowed = f"public keys (age1...), as `age-keygen -y FILE` prints them; one is {defect}"
                raise ConfigError(source, _HIDDEN, allowed) from None
            keys[str(key)] = key
    if len(keys) > _RECIPIENTS_MAX:
        raise ConfigError(source, len(keys), f"at most {_RECIPIENTS_MAX} keys")
    fingerprint = hashlib.sha256(" ".join(sorted(keys)).encode()).hexdigest()[:16] if keys else ""
    return Recipients(keys=tuple(keys.values()), fingerprint=fingerprint)


def load_identities(values: IdentityArgument, *, allow_unencrypted: bool = False) -> Identities:
    """Read each key file once, so that it may be a pipe. Raises `ConfigError`."""
    keys = tuple(key for value in _listed("identity", values) for key in _identities_in(*_read(value)))
    return Identities(keys=keys, allows_unencrypted=allow_unencrypted or not keys)


def _listed(source: str, values: object) -> Sequence[object]:
    if isinstance(values, str | os.PathLike):
        return [values]
    if not isinstance(values, Sequence) or not all(isinstance(each, str | os.PathLike) for each in values):
        raise ConfigError(source, type(values).__name__, "a string, or a list of strings")
    return values


def _read(value: Any) -> tuple[str, str]:
    """A name that is safe to show, and the text."""
    text = os.fspath(value)
    if _PRIVATE_KEY.search(text) and not os.path.exists(text):
        return _HIDDEN, text
    path = parsing.path("identity", text)
    try:
        with open(path, "rb") as file:
            return path, decoding.decode(file.read(MIB))
    except decoding.NotText as error:
        raise ConfigError("identity", path, f"a key file in UTF-8; {error}") from None
    except OSError as error:
        shown = re.sub(r"[A-Za-z0-9]{40,}", _HIDDEN, path)  # it may be a mistyped key
        raise ConfigError("identity", shown, f"a key file that can be read ({error.strerror})") from None


def _identities_in(shown: str, text: str) -> Iterator[Any]:
    age, allowed = _library("identity"), "a file of private keys from `age-keygen`"
    if text.lstrip().startswith(("age-encryption.org/", "-----BEGIN AGE")):
        raise ConfigError("identity", shown, f"{allowed}; this one is encrypted, so decrypt it with `age -d`")
    lines = [parsing.trim(line.partition("#")[0]) for line in text.splitlines()]
    found = [(number, line) for number, line in enumerate(lines, 1) if line and not line.startswith(_KEYGEN_MESSAGES)]
    if not found:
        raise ConfigError("identity", shown, f"{allowed}; this one has none")
    for number, line in found:
        try:
            yield age.x25519.Identity.from_str(line)
        except (age.IdentityError, UnicodeError):
            defect = "a public key" if line.startswith("age1") else "not a valid X25519 key"
            raise ConfigError("identity", shown, f"{allowed}; line {number} is {defect}") from None


def _library(source: str) -> Any:
    try:
        import pyrage
    except ImportError:
        raise ConfigError(source, _HIDDEN, "keys only after `pip install 'replog[age]'`") from None
    return pyrage
