"""What a caller derives from an idempotency key and its call, over HTTP and in Python alike.

`replog.node.keyed_commands` turns the two into a session. Releases must agree on both.
"""

from __future__ import annotations

from hashlib import blake2b
from typing import Final, NamedTuple

from replog.errors import CommandFailed, IdempotencyKeyReused, ReplogError
from replog.validation.arguments import WrongArgument

KEY_CHARACTERS_MAX: Final = 255


class Keyed(NamedTuple):
    key: bytes
    fingerprint: int
    """A hash of the call. The cluster refuses another call with the same key."""


def keyed(key: str, content: bytes) -> Keyed:
    """`content` is the canonical form of the call."""
    return Keyed(key.encode(errors="backslashreplace"), hash_of(content))


def bare_key(key: str) -> str:
    """The IETF draft quotes the header's value, and most clients do not."""
    return key.strip().removeprefix('"').removesuffix('"')


def checked_key(key: object) -> str:
    """Return the `bare_key` of an argument. Raises `WrongArgument`."""
    if not isinstance(key, str):
        raise WrongArgument("idempotency_key", key, "a string or None")
    if not 1 <= len(bare := bare_key(key)) <= KEY_CHARACTERS_MAX:
        raise WrongArgument("the length of idempotency_key", len(bare), f"1 to {KEY_CHARACTERS_MAX}")
    return bare


def hash_of(data: bytes) -> int:
    return int.from_bytes(blake2b(data, digest_size=8).digest())


def error_of_keyed(failure: CommandFailed) -> ReplogError:
    """The cluster's refusal of a reused key is stored and sent like the failure of a command."""
    return IdempotencyKeyReused() if failure.kind == IdempotencyKeyReused.__name__ else failure
