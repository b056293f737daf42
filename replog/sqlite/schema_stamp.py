"""Ties a database to the `schema` that has built it, so that an edit is refused and not ignored.

The stamp is a checksum in the header's `application_id`. It travels with snapshots and backups, no
command can read or change it, and no digest covers it. A database without one has 0 there.
"""

from __future__ import annotations

from hashlib import sha256

from replog.sqlite.statements import located_tokens, split


def stamp_of(schema: str) -> int:
    """A positive 31-bit number. It ignores the formatting, and the order of the definitions."""
    statements = [*filter(None, map(_normalized, split(schema)))]
    definitions = sorted(each for each in statements if each.startswith("create "))
    text = ";".join([*definitions, *(each for each in statements if not each.startswith("create "))])
    return int.from_bytes(sha256(text.encode(errors="surrogatepass")).digest()[:4]) >> 1 or 1


def _normalized(sql: str) -> str:
    """Without comments, spacing and semicolons, and in lower case outside of quotes."""
    words = [found[1] for found in located_tokens(sql) if found[1] != ";"]
    return " ".join(word if word[0] in "'\"" else word.lower() for word in words)
