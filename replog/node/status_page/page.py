"""Loads `page.html`, and derives its Content Security Policy."""

from __future__ import annotations

import re
from base64 import b64encode
from hashlib import sha256
from importlib.resources import files
from typing import Final

from replog.net.http1 import Response


def _load() -> Response:
    html = files(__package__).joinpath("page.html").read_bytes()
    return Response(
        200,
        html,
        "text/html; charset=utf-8",
        headers=(
            ("content-security-policy", _policy(html)),
            ("referrer-policy", "no-referrer"),
            ("x-content-type-options", "nosniff"),
        ),
    )


def _policy(html: bytes) -> str:
    """Allow only the page's inline script and style, and connections to this node."""
    hashes = {
        kind: " ".join(f"'sha256-{b64encode(sha256(text).digest()).decode()}'" for text in found)
        for kind in ("script", "style")
        if (found := re.findall(rf"<{kind}>(.*?)</{kind}>".encode(), html, re.DOTALL))
    }
    return (
        f"default-src 'none'; script-src {hashes['script']}; style-src {hashes['style']}; connect-src 'self'; "
        "img-src data:; base-uri 'none'; form-action 'none'; frame-ancestors 'none'"
    )


PAGE: Final = _load()
PAGE_VERSION: Final = sha256(PAGE.body).hexdigest()[:16]
"""A browser that has another version reloads the page."""
