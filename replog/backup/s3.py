"""A backup store in an S3-compatible bucket. It needs the `s3` extra.

The library's errors quote the server's response, which can repeat the access key and the session
token. They are therefore never shown or chained; only their status and error code are.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from datetime import timedelta
from itertools import takewhile
from typing import Any, Final
from urllib.parse import urlencode

import obstore
from obstore.exceptions import BaseError

from replog.backup.interface import LAST_NAME, Upload, join
from replog.backup.location import Location
from replog.config import MIB
from replog.errors import BackupStoreFailed

_PART_BYTES: Final = 8 * MIB
_REQUEST_TIMEOUT: Final = timedelta(seconds=30)
_CONNECT_TIMEOUT: Final = timedelta(seconds=5)
_RETRIES: Final = 4
_CREDENTIAL_VARIABLES: Final = (
    "AWS_ACCESS_KEY_ID",
    "AWS_WEB_IDENTITY_TOKEN_FILE",
    "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI",
    "AWS_CONTAINER_CREDENTIALS_FULL_URI",
)
_ENDPOINT_VARIABLES: Final = ("AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT")
_DENIED: Final = "access denied; check AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and the bucket's policy"
_CAUSES: Final = {
    r"NoSuchBucket": "the bucket does not exist",
    r"\b40[13] [A-Z]": _DENIED,
    r"\b404 [A-Z]": "not found",
    r"PermanentRedirect|AuthorizationHeaderMalformed|incorrectly configured region": "wrong region; set ?region=",
    r"\b[45]\d\d [A-Z]": "the server rejected the request",
    r"ConnectionRefused|Connection refused": "connection refused",
    r"TimedOut|timed out": "timed out",
    r"dns error": "the host name does not resolve",
    r"InvalidCertificate": "the server's certificate is not trusted",
}
"""By a pattern in the library's message; the first match counts."""


def _cause(error: Exception) -> str:
    text = str(error)
    cause = next((cause for pattern, cause in _CAUSES.items() if re.search(pattern, text)), "the request failed")
    details = [*re.findall(r"status code: (\d{3})", text)[:1], *re.findall(r"<Code>([A-Za-z]{1,40})</Code>", text)[:1]]
    return f"{cause} ({' '.join(details)})" if details else cause


class S3Store:
    """See `replog.backup.interface.Store`."""

    def __init__(self, location: Location) -> None:
        self._location = location
        options = location.options
        _check_credentials(location)
        endpoint = options.get("endpoint") or next(filter(None, map(os.environ.get, _ENDPOINT_VARIABLES)), "")
        self._at = f" at {re.sub('//.*@', '//', endpoint)}" if endpoint else ""
        config: Any = {"region": options["region"]} if "region" in options else {}
        if endpoint:
            config["endpoint"] = endpoint.rstrip("/")
        with self._translated("", "configure the client"):
            self._client = obstore.store.S3Store(
                location.bucket,
                config=config,
                client_options={
                    "allow_http": endpoint.lower().startswith("http://"),
                    "timeout": _REQUEST_TIMEOUT,
                    "connect_timeout": _CONNECT_TIMEOUT,
                },
                retry_config={"max_retries": _RETRIES, "retry_timeout": _REQUEST_TIMEOUT},
            )

    @contextmanager
    def _translated(self, name: str, doing: str) -> Iterator[None]:
        try:
            yield
        except (BaseError, OSError, ValueError) as error:
            raise BackupStoreFailed(f"{self.describe(name)}{self._at}: cannot {doing}: {_cause(error)}") from None

    def _key(self, name: str) -> str:
        return join(self._location.path, name)

    def describe(self, name: str = "") -> str:
        return f"s3://{self._location.bucket}/{self._key(name)}"

    def locate(self, name: str) -> str:
        query = urlencode(self._location.options, safe=":/[]")
        return self.describe(name) + (query and f"?{query}")

    def children(self) -> tuple[dict[str, int], list[str]]:
        with self._translated("", "list"):
            found = obstore.list_with_delimiter(self._client, self._key(""))
        files = {_base_name(each["path"]): each["size"] for each in found["objects"] if each["path"] != self._key("")}
        return files, [_base_name(prefix) for prefix in found["common_prefixes"]]

    def is_folder(self) -> bool:
        with self._translated("", "list"):
            return any(obstore.list(self._client, self._key(""), chunk_size=1))

    def files(self, folder: str, after: str = "", before: str = LAST_NAME) -> dict[str, int]:
        prefix = self._key(folder)
        with self._translated(folder, "list"):
            pages = obstore.list(self._client, prefix, offset=join(prefix, after) if after else None, chunk_size=1000)
            found = ((each["path"][len(prefix) + 1 :], each["size"]) for page in pages for each in page)
            return dict(takewhile(lambda file: file[0] < before, found))  # S3 lists in order

    def size(self, name: str) -> int | None:
        if self._key(name):
            with self._translated(name, "read"), suppress(FileNotFoundError):
                return obstore.head(self._client, self._key(name))["size"]
        return None

    def read(self, name: str, offset: int, length: int) -> bytes:
        with self._translated(name, "read"):
            return bytes(obstore.get_range(self._client, self._key(name), start=offset, length=length))

    def upload(self, name: str, *, replace: bool = True) -> Upload:
        return _ObjectUpload(self, name, replace=replace)

    def delete(self, names: Sequence[str]) -> None:
        if names:
            with self._translated(names[0], "delete"), suppress(FileNotFoundError):
                obstore.delete(self._client, [self._key(name) for name in names])


class _ObjectUpload:
    """One PUT, or a multipart upload if the object is larger than a part."""

    def __init__(self, store: S3Store, name: str, *, replace: bool) -> None:
        self._replace = replace
        self._store = store
        self._name = name
        with store._translated(name, "write"):
            self._file = obstore.open_writer(
                store._client, store._key(name), buffer_size=_PART_BYTES, max_concurrency=2
            )

    def write(self, data: bytes) -> None:
        with self._store._translated(self._name, "write"):
            self._file.write(data)

    def commit(self) -> None:
        if not self._replace and self._store.size(self._name) is not None:
            raise BackupStoreFailed(f"{self._store.describe(self._name)}: cannot write: the object exists")
        with self._store._translated(self._name, "write"):
            self._file.close()

    def abort(self) -> None:
        """Nothing to do: an object appears only when its writer is closed."""


def _check_credentials(location: Location) -> None:
    """Without credentials the library would wait for the instance metadata service."""
    if "credentials" not in location.options and not any(map(os.environ.get, _CREDENTIAL_VARIABLES)):
        raise BackupStoreFailed(
            f"{location}: no credentials; set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or add "
            "?credentials=instance to use the machine's role"
        )
    key = ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY")
    if bool(os.environ.get(key[0])) != bool(os.environ.get(key[1])):
        raise BackupStoreFailed(f"{location}: set both of {' and '.join(key)}")
    for name in (*key, "AWS_SESSION_TOKEN"):
        if re.search(r"[^ -~]", os.environ.get(name, "")):  # the library would panic, and print the value
            raise BackupStoreFailed(f"{location}: {name} contains a line break or another invalid character")


def _base_name(key: str) -> str:
    return key.rstrip("/").rpartition("/")[2]
