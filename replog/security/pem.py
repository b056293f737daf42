"""Reading and writing PEM files. Errors name the file; keys are written with mode 0600."""

from __future__ import annotations

import contextlib
import os
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Final

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.hazmat.primitives.serialization import (
    Encoding,
    NoEncryption,
    PrivateFormat,
    load_pem_private_key,
)

from replog.errors import ConfigError
from replog.filesystem import OS_FILE_SYSTEM
from replog.security.discovery import dir_option, root_of
from replog.system import platform
from replog.system.ownership import inherit
from replog.text.decoding import NotText, decode
from replog.text.escaping import quote

Key = ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey | ed25519.Ed25519PrivateKey
"""The key types that all TLS implementations support."""
_KEYS: Final = re.compile(rb"-----BEGIN [A-Z ]*PRIVATE KEY-----[^-]*-----END [A-Z ]*PRIVATE KEY-----")
# A possessive group with a lookahead would match too much here before Python 3.11.5.
_BLOCK: Final = re.compile(r"(?ms)^-----BEGIN ([A-Z0-9 ]+)-----[ \t]*\n(?>.*?-----)END \1-----")
_FILE_BYTES_MAX: Final = 1 << 20
_ADVICE: Final[Mapping[type[OSError], str]] = {
    FileNotFoundError: "; check the path, or copy the whole certificate directory again",
    NotADirectoryError: "; name the directory that it is in",
    PermissionError: "; give it to the user of this process (chown)",
}


def read_certificates(path: str) -> list[x509.Certificate]:
    """At least one. Raises `ConfigError`."""
    try:
        return x509.load_pem_x509_certificates(read_normalized(path, "certificate"))
    except ValueError:
        raise ConfigError("certificate", path, "a PEM file of certificates (-----BEGIN CERTIFICATE-----)") from None


def read_keys(path: str) -> list[Key]:
    """At least one. Raises `ConfigError`."""
    keys: list[Key] = []
    with contextlib.suppress(ValueError, TypeError, UnsupportedAlgorithm):  # TypeError: it has a password
        for found in _KEYS.findall(read_normalized(path, "key")):
            key = load_pem_private_key(found, password=None)
            if isinstance(key, Key):
                keys.append(key)
    if not keys:
        raise ConfigError("key", path, "a PEM file with a private key (EC, RSA or Ed25519) that has no password")
    return keys


def write_certificates(path: str, certificates: Iterable[x509.Certificate]) -> None:
    """Write the file, or replace it as a whole."""
    write_file(path, b"".join(each.public_bytes(Encoding.PEM) for each in certificates), 0o644)


def write_keys(path: str, keys: Sequence[Key]) -> None:
    """Atomically write `keys`, overwriting any in the file. Git is told to ignore it."""
    _hide_from_git(Path(path))
    write_file(
        path, b"".join(key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()) for key in keys), 0o600
    )


def _hide_from_git(key: Path) -> None:
    """The rule goes beside the key, so it holds wherever the directory is copied."""
    rules, rule = key.with_name(".gitignore"), os.fsencode(f"/{key.name}*")
    with contextlib.suppress(OSError):  # a read-only file of the user's must not prevent a rotation
        if not rules.exists():
            write_file(str(rules), rule + b"\n", 0o644)
        elif rule not in rules.read_bytes().splitlines():
            with rules.open("ab") as file:
                file.write(b"\n" + rule + b"\n")


def fits(key: Key, certificate: x509.Certificate) -> bool:
    """Whether `certificate` is that of `key`."""
    return bool(key.public_key() == certificate.public_key())


def read_normalized(path: str, what: str) -> bytes:
    """The blocks of the file, with LF line ends, as OpenSSL and gRPC need. Raises `ConfigError`."""
    try:
        text = decode(_read(path, what))
    except NotText as error:
        allowed = f"a PEM file in UTF-8; {error}, or a DER file to PEM with `openssl x509` or `openssl pkey`"
        raise ConfigError(what, path, allowed) from None
    blocks = [found[0] for found in _BLOCK.finditer(text)]
    if len(blocks) != text.count("-----BEGIN"):  # OpenSSL would skip that block without an error
        cause = "a BEGIN line has no matching END line, or is not a line of its own without indentation"
        raise ConfigError(what, path, f"a complete PEM file; {cause}")
    return "".join(f"{block}\n" for block in blocks).encode("ascii", "replace")


@contextlib.contextmanager
def normalized_file(path: str, what: str) -> Iterator[str]:
    """The path of a file with what `read_normalized` gives, for `ssl`, which takes only paths.

    Raises `ConfigError`.
    """
    data = read_normalized(path, what)
    if data == _read(path, what):
        yield path
        return
    with platform.temporary_path(data, what) as temporary:
        yield temporary


def _read(path: str, what: str) -> bytes:
    try:
        with open(path, "rb") as file:
            data = file.read(_FILE_BYTES_MAX + 1)
    except OSError as error:
        advice = _ADVICE.get(type(error), "")
        if isinstance(error, FileNotFoundError) and Path(path).name == "tls.crt":
            directory = str(Path(path).parent)
            out = f"{quote(directory)}{dir_option(root_of(directory))}"
            advice = f"; `replog cert node NODE --out {out}` or `replog cert client USER --out {out}` issues one"
        raise ConfigError(what, path, f"a PEM file that can be read ({error.strerror}){advice}") from None
    if len(data) > _FILE_BYTES_MAX:
        raise ConfigError(what, path, "a PEM file of at most 1 MiB")
    return data


def write_file(path: str, data: bytes, mode: int) -> None:
    """Replace the file atomically and durably. It keeps its owner."""
    directory, temporary = os.path.dirname(os.path.abspath(path)), path + ".tmp"
    OS_FILE_SYSTEM.make_dirs(directory)
    Path(temporary).unlink(missing_ok=True)  # one that a crash has left may have another mode
    descriptor = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode)
    with open(descriptor, "wb") as file:
        inherit(descriptor, path)
        file.write(data)
        file.flush()
        os.fsync(file.fileno())
    platform.replace(temporary, path)
    OS_FILE_SYSTEM.sync_dir(directory)
