"""Encodes the heads of requests and responses, and refuses text that would inject a line."""

from __future__ import annotations

import re
from collections.abc import Iterable
from functools import lru_cache
from http import HTTPStatus
from typing import Final

HEAD_BYTES_MAX: Final = 16 * 1024
"""The limit on a received head: its first line, its headers, and the empty line."""
TOKEN: Final = r"[-!#$%&'*+.^_`|~0-9a-zA-Z]+"  # noqa: S105 - the grammar of methods and header names
_HEADER: Final = re.compile(r"[\t -~]*")
_NAME: Final = re.compile(TOKEN)
_TARGET: Final = re.compile(r"[!-~]+")
_PHRASES: Final = {each.value: each.phrase for each in HTTPStatus}


def request_head(method: str, target: str, headers: Iterable[tuple[str, str]]) -> bytes:
    """Raises `ValueError`."""
    if not (_NAME.fullmatch(method) and _TARGET.fullmatch(target)):
        raise ValueError(f"invalid HTTP request line: {method!r:.40} {target!r:.200}")
    return f"{method} {target} HTTP/1.1\r\n{_lines(headers)}\r\n".encode()


@lru_cache(maxsize=1024)
def response_head(status: int, content_type: str, headers: tuple[tuple[str, str], ...]) -> tuple[bytes, bytes]:
    """The lines before and after the header that frames the body. Raises `ValueError`."""
    if not 200 <= status <= 999:
        raise ValueError(f"invalid HTTP status of a response: {status}")
    before = f"HTTP/1.1 {status:d} {_PHRASES.get(status, '')}\r\n{_lines([('content-type', content_type)])}"
    return before.encode(), _lines([("cache-control", "no-store"), *headers]).encode()


def switching_head(protocol: str) -> bytes:
    lines = _lines([("connection", "Upgrade"), ("upgrade", protocol)])
    return f"HTTP/1.1 101 Switching Protocols\r\n{lines}\r\n".encode()


def _lines(headers: Iterable[tuple[str, str]]) -> str:
    lines = ""
    for name, value in headers:
        if not (_NAME.fullmatch(name) and _HEADER.fullmatch(value)):
            raise ValueError(f"invalid HTTP header {name!r:.40}: it must be one line of printable ASCII")
        lines += f"{name}: {value}\r\n"
    return lines
