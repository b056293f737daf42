"""Ties a database to the `schema` that has built it, so that an edit is refused and not ignored.

The stamp is a checksum in the header's `application_id`. It travels with snapshots and backups, no
command can read or change it, and no digest covers it. A database without one has 0 there.
"""

from __future__ import annotations

from hashlib import sha256

from replog.sqlite.statements import located_tokens


def stamp_of(schema: str) -> int:
    """A positive 31-bit number. It ignores comments, spaces, semicolons and the case of words."""
    words = [found[1] for found in located_tokens(schema) if found[1] != ";"]
    text = " ".join(word if word[0] in "'\"" else word.lower() for word in words)
    return int.from_bytes(sha256(text.encode(errors="surrogatepass")).digest()[:4]) >> 1 or 1
