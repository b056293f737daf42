"""Detects the commands that need the admin role: all except key and lease commands.

Payloads are not decoded. msgpack can encode one command in several ways, so a writer may use only
the shortest form, which every encoder produces.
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
"""A writer's command is a fixarray that starts with a tag between `Range`'s and `Revoke`'s."""
_tag_of = itemgetter(slice(2, 3))
_NAMES: Final = {bytes((kind.__struct_config__.tag,)): kind.__name__ for kind in get_args(Command)}


def for_admins(payloads: Sequence[bytes]) -> str:
    """The names of the commands that need the admin role, for the audit log; empty if none."""
    if not payloads or max(payloads) < _OTHER:  # plain puts
        return ""
    found = filter(_is_for_admins, payloads)
    return ", ".join(sorted({_NAMES.get(tag, "unknown") for tag in set(map(_tag_of, found))}))
