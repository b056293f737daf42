"""The location of a backup: a local path, or `s3://BUCKET/PREFIX?OPTION=VALUE`."""

from __future__ import annotations

import os
import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final
from urllib.parse import parse_qsl, unquote

from replog.errors import ConfigError
from replog.validation import parsing

_URL: Final = re.compile(r"([A-Za-z][A-Za-z0-9+.-]*)://(.*)", re.DOTALL)
_BUCKET: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]*")
_ENDPOINT: Final = re.compile(r"https?://[A-Za-z0-9._:\[\]-]+(/[^\s@?#]*)?", re.IGNORECASE)
_OPTIONS: Final = ("endpoint", "region", "credentials")
_ALLOWED: Final = "a path, or s3://BUCKET/PREFIX"
_NO_CREDENTIALS: Final = "credentials go in AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"


@dataclass(frozen=True, slots=True, kw_only=True)
class BackupLocation:
    """A file or folder. It never contains credentials, so it is safe to show."""

    path: str
    """A local path, or a key in the bucket without surrounding slashes."""
    bucket: str = ""
    """Empty for a local path."""
    options: Mapping[str, str] = field(default_factory=dict)
    is_folder: bool = False
    """It was written with a trailing slash, or is a whole bucket."""

    def __str__(self) -> str:
        return f"s3://{self.bucket}/{self.path}" if self.bucket else self.path


def parse_location(source: str, value: object) -> BackupLocation:
    """Parse the setting or argument `source`. Raises `ConfigError`, which repeats no secret."""
    if isinstance(value, os.PathLike):
        value = os.fspath(value)
    if not isinstance(value, str) or not parsing.trim(value):
        raise ConfigError(source, value, _ALLOWED)
    if parsing.trim(value) == "-":
        raise ConfigError(source, value, f"{_ALLOWED}; standard input and output are not supported")
    url = _URL.fullmatch(parsing.trim(value))
    if url is None:
        path = parsing.path(source, value)
        return BackupLocation(path=path, is_folder=path.endswith("/"))
    scheme, rest = url[1].lower(), url[2]
    if scheme == "file" and re.match("(localhost)?/", rest):
        return parse_location(source, unquote(rest.removeprefix("localhost")))
    hidden = f"{scheme}://..."
    if scheme not in ("s3", "s3a"):
        raise ConfigError(source, hidden, f"{_ALLOWED}; for an S3-compatible server add ?endpoint=https://HOST:PORT")
    if "@" in rest:
        raise ConfigError(source, hidden, f"a URL without a user or password; {_NO_CREDENTIALS}")
    target, _, query = rest.partition("?")
    bucket, _, key = target.partition("/")
    parts = [part for part in key.split("/") if part]
    if not _BUCKET.fullmatch(bucket):
        raise ConfigError(source, hidden, "s3://BUCKET/PREFIX, where BUCKET has letters, digits, . _ and -")
    if {".", ".."} & set(parts) or not key.isprintable():
        raise ConfigError(source, f"s3://{target}", "a prefix without control characters, . or ..")
    options = _options(source, f"s3://{target}?...", query)
    return BackupLocation(
        path="/".join(parts), bucket=bucket, options=options, is_folder=not parts or key.endswith("/")
    )


def _options(source: str, shown: str, query: str) -> dict[str, str]:
    options = {name.lower(): value for name, value in parse_qsl(query, keep_blank_values=True)}
    if not options.keys() <= set(_OPTIONS):
        raise ConfigError(source, shown, f"the options {', '.join(_OPTIONS)}; {_NO_CREDENTIALS}")
    if options.get("credentials", "instance") != "instance":
        raise ConfigError(source, shown, f"credentials=instance, for the machine's role; other {_NO_CREDENTIALS}")
    if "endpoint" in options and not _ENDPOINT.fullmatch(options["endpoint"]):
        raise ConfigError(source, shown, "endpoint=https://HOST:PORT or endpoint=http://HOST:PORT")
    if "region" in options and not _BUCKET.fullmatch(options["region"]):
        raise ConfigError(source, shown, "a region such as region=eu-west-1")
    return options
