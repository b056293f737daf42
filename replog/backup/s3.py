"""A backup store in an S3-compatible bucket. It needs the `s3` extra.

The library's errors quote the server's response, which can repeat the access key and the session
token. They are therefore never shown or chained; only their status and error code are.
"""

from __future__ import annotations

import errno
import os
import re
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from datetime import timedelta
from itertools import takewhile
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final
from urllib.parse import urlencode

import obstore
from obstore.exceptions import BaseError, PermissionDeniedError

from replog.backup.interface import LAST_NAME, Upload, join
from replog.backup.location import BackupLocation
from replog.config import KIB, MIB
from replog.errors import BackupStoreFailed
from replog.text.loggers import named_logger

if TYPE_CHECKING:
    from obstore import WritableFile

_PART_BYTES_MIN: Final = 8 * MIB
_PARTS_PLANNED: Final = 5000
"""Half of S3's limit, since the size of a file is only estimated."""
_PARTS_IN_FLIGHT: Final = 2
_SMALL_UPLOAD_BYTES: Final = 256 * KIB
_REQUEST_TIMEOUT: Final = timedelta(seconds=30)
"""For a response to begin, and between its pieces."""
_TRANSFER_TIMEOUT: Final = timedelta(minutes=5)
"""For a whole request. A large upload has only this one, as its progress is not visible."""
_CONNECT_TIMEOUT: Final = timedelta(seconds=5)
_RETRIES: Final = 4
_CREDENTIAL_VARIABLES: Final = (
    ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"),
    ("AWS_WEB_IDENTITY_TOKEN_FILE", "AWS_ROLE_ARN"),
    ("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI",),
    ("AWS_CONTAINER_CREDENTIALS_FULL_URI", "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE"),
)
"""The library skips a source unless all its variables are set."""
_ENDPOINT_VARIABLES: Final = ("AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT")
_DENIED: Final = "access denied; check AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and the bucket's policy"
_DELETION_DENIED: Final = "access denied; check the permission to delete, the bucket's policy and its Object Lock"
_NEEDS_CHECKSUM: Final = r"(?is)status code: 400.*(Content-MD5|x-amz-checksum-)"
_CAUSES: Final = {
    _NEEDS_CHECKSUM: "the bucket requires a checksum with each upload, as with Object Lock",
    r"NoSuchBucket": "the bucket does not exist",
    r"\b40[13] [A-Z]": _DENIED,
    r"\b404 [A-Z]": "not found",
    r"PermanentRedirect|AuthorizationHeaderMalformed|incorrectly configured region": "wrong region; set ?region=",
    r"\b[45]\d\d [A-Z]": "the server rejected the request",
    r"ConnectionRefused|Connection refused": "connection refused",
    r"TimedOut|timed out": "timed out",
    r"dns error": "the host name does not resolve",
    r"InvalidCertificate": "the server's certificate is not trusted; check AWS_CA_BUNDLE",
}
"""By a pattern in the library's message; the first match counts."""
_OUT_OF_SPACE: Final = re.compile(r"status code: 507|<Code>\w*(QuotaExceeded|StorageFull)</Code>")

logger = named_logger("replog.backup")


def _cause(error: Exception, doing: str) -> str:
    text = str(error)
    cause = next((cause for pattern, cause in _CAUSES.items() if re.search(pattern, text)), "the request failed")
    if cause == _DENIED and doing == "delete":
        cause = _DELETION_DENIED
    details = [*re.findall(r"status code: (\d{3})", text)[:1], *re.findall(r"<Code>([A-Za-z]{1,40})</Code>", text)[:1]]
    return f"{cause} ({' '.join(details)})" if details else cause


class S3Store:
    """See `replog.backup.interface.BackupStore`."""

    def __init__(self, location: BackupLocation) -> None:
        self._location = location
        options = location.options
        _check_credentials(location)
        endpoint = options.get("endpoint") or next(filter(None, map(os.environ.get, _ENDPOINT_VARIABLES)), "")
        self._at = f" at {re.sub('//.*@', '//', endpoint)}" if endpoint else ""
        config: Any = {"region": options["region"]} if "region" in options else {}
        config["disable_bulk_delete"] = True  # some stores lack it
        if endpoint:  # the library prefers the second, which it also reads from the environment
            config["endpoint"] = config["aws_endpoint_url_s3"] = endpoint.rstrip("/")
        common: dict[str, Any] = {
            "allow_http": endpoint.lower().startswith("http://"),
            "timeout": _TRANSFER_TIMEOUT,
            "connect_timeout": _CONNECT_TIMEOUT,
        }

        self._config, self._client_options = config, common
        with suppress(KeyError, OSError, ValueError, BaseError):  # a server that needs it is then not trusted
            bundle = Path(os.environ["AWS_CA_BUNDLE"]).read_bytes()
            self._new_client(_REQUEST_TIMEOUT, root_certificate=bundle)  # validates it
            common["root_certificate"] = bundle
        with self._translated("", "configure the client"):
            self._create_clients()
        self._sends_checksums = False
        """Object Lock requires a checksum with each upload, and some other servers reject one."""
        self._has_accepted_upload = False

    def _new_client(self, retry_timeout: timedelta, **more: object) -> obstore.store.S3Store:
        options: Any = self._client_options | more
        retry: Any = {"max_retries": _RETRIES, "retry_timeout": retry_timeout}
        return obstore.store.S3Store(
            self._location.bucket, config=self._config, client_options=options, retry_config=retry
        )

    def _create_clients(self) -> None:
        self._client = self._new_client(_REQUEST_TIMEOUT, read_timeout=_REQUEST_TIMEOUT)
        self._upload_client = self._new_client(_TRANSFER_TIMEOUT / 2)

    def _send_checksums(self) -> None:
        if not self._sends_checksums:
            self._config["checksum_algorithm"] = "SHA256"
            self._create_clients()
            self._sends_checksums = True

    @contextmanager
    def _translated(self, name: str, doing: str) -> Iterator[None]:
        try:
            yield
        except (BaseError, OSError, ValueError) as error:
            full = OSError(errno.ENOSPC, "the bucket is full") if _OUT_OF_SPACE.search(str(error)) else None
            cause = _cause(error, doing)
            raise BackupStoreFailed(f"{self.describe(name)}{self._at}: cannot {doing}: {cause}") from full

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
                try:
                    return obstore.head(self._client, self._key(name))["size"]
                except PermissionDeniedError:
                    # An account that is limited to a prefix gets this for the prefix itself, and
                    # S3 can give it for a missing key.
                    if (name or not self.is_folder()) and self._is_listed(self._key(name)):
                        raise
        return None

    def keeps_versions(self, name: str) -> bool | None:
        # The bucket's configuration needs a further permission, but a file's version id does not.
        with self._translated(name, "read"), suppress(FileNotFoundError):
            return True if obstore.head(self._client, self._key(name))["version"] else None
        return None

    def _is_listed(self, key: str) -> bool:
        pages = obstore.list(self._client, key.rpartition("/")[0], offset=key[:-1] or None)
        return next((each["path"] for page in pages for each in page if each["path"] >= key), "") == key

    def read(self, name: str, offset: int, length: int) -> bytes:
        with self._translated(name, "read"):
            return bytes(obstore.get_range(self._client, self._key(name), start=offset, length=length))

    def upload(self, name: str, *, replace: bool = True, size_hint: int = 0) -> Upload:
        return _ObjectUpload(self, name, max(_PART_BYTES_MIN, size_hint // _PARTS_PLANNED), replace=replace)

    def delete(self, names: Sequence[str]) -> None:
        if names:
            with self._translated(names[0], "delete"):
                try:
                    obstore.delete(self._client, [self._key(name) for name in names])
                except FileNotFoundError:  # some servers report a missing key, which ends the batch
                    for name in names:
                        with suppress(FileNotFoundError):
                            obstore.delete(self._client, self._key(name))


class _ObjectUpload:
    """One PUT, or a multipart upload if the object is larger than a part.

    If the bucket asks for checksums, the upload starts again with them. So the first upload to a
    store keeps its data until the bucket has accepted a part.
    """

    def __init__(self, store: S3Store, name: str, part_bytes: int, *, replace: bool) -> None:
        self._replace = replace
        self._store = store
        self._name = name
        self._part_bytes = part_bytes
        self._size_bytes = 0
        self._pieces: list[bytes] | None = []
        """All data so far, or None once it is only in `_file`."""
        self._file: WritableFile | None = None
        """None until the size of the object selects a client."""
        self._has_checksums = store._sends_checksums

    def write(self, data: bytes) -> None:
        earlier_bytes, self._size_bytes = self._size_bytes, self._size_bytes + len(data)
        if self._pieces is not None:
            self._pieces.append(data)
        if self._size_bytes > _SMALL_UPLOAD_BYTES:
            self._attempt(lambda: self._open() if self._file is None else self._file.write(data))
            # With that many parts in flight, the write has waited for the response to one.
            self._store._has_accepted_upload |= bool(data) and earlier_bytes >= _PARTS_IN_FLIGHT * self._part_bytes
            if self._has_checksums or self._store._has_accepted_upload:
                self._pieces = None

    def commit(self) -> None:
        if not self._replace and self._store.size(self._name) is not None:
            raise BackupStoreFailed(f"{self._store.describe(self._name)}: cannot write: the object exists")
        self._attempt(self._finish)
        self._store._has_accepted_upload = True

    def _open(self) -> WritableFile:
        assert self._pieces is not None
        client, key = self._store._upload_client, self._store._key(self._name)
        self._file = obstore.open_writer(client, key, buffer_size=self._part_bytes, max_concurrency=_PARTS_IN_FLIGHT)
        for piece in self._pieces:
            self._file.write(piece)
        return self._file

    def _finish(self) -> None:
        if self._size_bytes > _SMALL_UPLOAD_BYTES:
            (self._file or self._open()).close()
        else:
            assert self._pieces is not None
            obstore.put(self._store._client, self._store._key(self._name), b"".join(self._pieces))

    def _attempt(self, send: Callable[[], object]) -> None:
        with self._store._translated(self._name, "write"):
            try:
                send()
            except (BaseError, OSError) as error:
                if self._has_checksums or not re.search(_NEEDS_CHECKSUM, str(error)):
                    raise
                self._store._send_checksums()
                if self._pieces is None:  # Object Lock was enabled lately, and the next upload will succeed
                    raise
                self._has_checksums, self._file = True, None
                send()

    def abort(self) -> None:
        """Nothing to do: an object appears only when its writer is closed."""


def _check_credentials(location: BackupLocation) -> None:
    """Without credentials the library would wait for the instance metadata service."""
    begun = [names for names in _CREDENTIAL_VARIABLES if os.environ.get(names[0])]
    if "credentials" not in location.options and not begun:
        raise BackupStoreFailed(
            f"{location}: no credentials; set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or add "
            "?credentials=instance to use the machine's role"
        )
    key = _CREDENTIAL_VARIABLES[0]
    if bool(os.environ.get(key[0])) != bool(os.environ.get(key[1])):
        raise BackupStoreFailed(f"{location}: set both of {' and '.join(key)}")
    if "credentials" not in location.options and not any(all(map(os.environ.get, names)) for names in begun):
        logger.warning("%s: trying the machine's role; to use another, set both of %s and %s", location, *begun[0])
    for name in (*key, "AWS_SESSION_TOKEN"):
        if re.search(r"[^ -~]", os.environ.get(name, "")):  # the library would panic, and print the value
            raise BackupStoreFailed(f"{location}: {name} contains a line break or another invalid character")


def _base_name(key: str) -> str:
    return key.rstrip("/").rpartition("/")[2]
