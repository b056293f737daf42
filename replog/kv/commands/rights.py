"""Which commands are for admins: all but those of keys and leases.

Nothing is decoded for this. msgpack has several spellings of one command, so a writer may use the
shortest one alone, which every encoder writes.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from operator import itemgetter
from typing import Final, get_args

from replog.kv.commands.encoding import OTHER
from replog.kv.commands.requests import Command

_OTHER: Final = bytes((OTHER,))
_is_for_admins = re.compile(_OTHER + rb"(?![\x91-\x9f][\x01-\x07])").match
"""A writer's is a short array that begins with a tag from that of `Range` to that of `Revoke`."""
_tag_of = itemgetter(slice(2, 3))
_NAMES: Final = {bytes((kind.__struct_config__.tag,)): kind.__name__ for kind in get_args(Command)}


def for_admins(payloads: Sequence[bytes]) -> str:
    """The names of those commands that need an admin, for the audit log; empty: none does."""
    if not payloads or max(payloads) < _OTHER:  # plain puts
        return ""
    found = filter(_is_for_admins, payloads)
    return ", ".join(sorted({_NAMES.get(tag, "unknown") for tag in set(map(_tag_of, found))}))
