"""Keeps the nodes' certificates in step with the CA, whose key never leaves the operator.

A node's volume is the truth about its certificate, because another clone may have renewed or
replaced it. Each run therefore fetches the files, updates them here, and sends back what changed.
"""

from __future__ import annotations

import io
import ipaddress
import tarfile
import tempfile
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

from cryptography import x509

from replog.config import AUTHORITY_FILE, REVOKED_FILE, CertificateFiles
from replog.deploy.host import Failure, Host
from replog.deploy.hosts.engine import for_each
from replog.deploy.hosts.inventory import LINK, Inventory
from replog.deploy.hosts.station import Station
from replog.errors import ConfigError
from replog.security.authority import KEY_FILE, RENEWED_BEFORE, Authority
from replog.security.description import describe, remaining, signer_of
from replog.security.discovery import directories_with
from replog.security.identity import ClientRole
from replog.security.pem import read_certificates, write_file
from replog.security.trust import add_revoked, read_revoked

_KEY: Final = "tls.key"
_LOCKED_KEY: Final = "tls.key.locked"
"""The key's name during a restore or a recovery. See `replog.deploy.start_lock`."""
_CERTIFICATE: Final = "tls.crt"
_ISSUED: Final = "issued.txt"
"""The CA's list of certificates. It has no secret, and the nodes carry it to other clones."""
_NAMES: Final = (AUTHORITY_FILE, REVOKED_FILE, _ISSUED, _KEY, _CERTIFICATE)
_Files = dict[str, bytes]


class Certificates:
    def __init__(self, host: Host, inventory: Inventory, stations: Mapping[str, Station]) -> None:
        """`stations` are the nodes that have volumes and an image."""
        self._host, self._inventory, self._stations = host, inventory, stations
        self._authority = inventory.kept / "certificates/authority"
        self._held = for_each(stations, lambda node: _fetch(stations[node]))
        make_kept_directory(inventory)

    def _present(self) -> list[x509.Certificate]:
        held = (files[_CERTIFICATE] for files in self._held.values() if _CERTIFICATE in files)
        return [x509.load_pem_x509_certificate(each) for each in held]

    def has_authority(self) -> bool:
        """Whether this machine has the key of a CA that has signed a node's certificate."""
        if not (self._authority / KEY_FILE).exists():
            return False
        trusted = read_certificates(str(self._authority / AUTHORITY_FILE))
        return any(signer_of([each], trusted) for each in self._present())

    def require_authority(self) -> None:
        if not self.has_authority():
            raise Failure(
                f"this needs the cluster's CA, which is not on this machine. Copy {LINK}/certificates/authority from"
                " the clone that started the cluster. If it is lost, run: replog compose certificates --new-ca"
            )

    def update(self, *, is_new_cluster: bool = False, revoked: Sequence[str] = ()) -> None:
        """Issue and renew, and revoke the keys of the nodes in `revoked`, which have left.

        Without the CA, this only warns of an expiry, unless a node lacks a certificate.
        """
        if is_new_cluster:
            if not (self._authority / AUTHORITY_FILE).exists():
                Authority.create(str(self._authority))
        elif not self.has_authority() and len(self._present()) == len(self._held):
            if (self._authority / KEY_FILE).exists():
                self._host.say(
                    f"warning: {LINK}/certificates/authority is not the cluster's CA, so the nodes refuse its"
                    " certificates. Replace that directory with the one of the clone that has the CA.",
                    stderr=True,
                )
            self._warn_of_expiry(each.not_valid_after_utc for each in self._present())
            return
        else:
            self.require_authority()
        authority = Authority.open(str(self._authority))
        with tempfile.TemporaryDirectory() as directory:  # no node's key stays on this machine
            self._update_nodes(authority, Path(directory), revoked)
            self._update_clients(authority)
            for_each(self._stations, lambda node: self._send(node, Path(directory, node)))
        if (left := authority.valid_until - datetime.now(UTC)) < RENEWED_BEFORE:
            self._host.say(f"warning: the CA expires {remaining(left)}; see `replog cert rotate`", stderr=True)

    def replace_authority(self) -> None:
        """Issue every certificate from a new CA. The files of the former one are set aside."""
        set_aside(self._inventory)
        self.update(is_new_cluster=True)

    def _update_nodes(self, authority: Authority, root: Path, revoked: Sequence[str]) -> None:
        for node, files in self._held.items():
            (root / node).mkdir()
            for name, data in files.items():
                (root / node / name.removesuffix(".locked")).write_bytes(data)
        self._merge_records(root)
        addresses = {node: station.machine.address for node, station in self._stations.items()}
        without_key = [node for node in addresses if not _renew(authority, root / node, addresses[node])]
        # A node has one key. An earlier one is on a machine or a disk that it has left.
        for node in (*without_key, *revoked):
            marks = [mark for mark, kind in authority.keys_of(node).items() if kind == "node"]
            add_revoked(str(self._authority / REVOKED_FILE), {mark: f"{mark}  node {node}" for mark in marks})
        for node in without_key:
            authority.certify_node(str(root / node), node, [addresses[node]])
        for node in addresses:
            add_revoked(str(root / node / REVOKED_FILE), read_revoked(str(self._authority / REVOKED_FILE)))

    def _merge_records(self, root: Path) -> None:
        """Learn what other clones have issued and revoked with their copies of the CA."""
        issued = self._authority / _ISSUED
        lists = [
            issued.read_bytes() if issued.exists() else b"",
            *(files.get(_ISSUED, b"") for files in self._held.values()),
        ]
        lines = sorted({line for each in lists for line in each.splitlines()})
        write_file(str(issued), b"".join(line + b"\n" for line in lines), 0o600)
        for node in self._held:
            add_revoked(str(self._authority / REVOKED_FILE), read_revoked(str(root / node / REVOKED_FILE)))

    def _update_clients(self, authority: Authority) -> None:
        if not _renew(authority, own := self._inventory.client_certificates):
            authority.certify_client(str(own), "operator", ClientRole.ADMIN)
        for directory in directories_with(_CERTIFICATE, str(self._inventory.kept)):
            with suppress(ConfigError):  # another clone may have revoked it
                if authority.renew_if_due(directory):
                    self._host.say(f"Renewed {directory}; copy it to its application.")

    def _warn_of_expiry(self, ends: Iterable[datetime]) -> None:
        if (left := min(ends, default=datetime.max.replace(tzinfo=UTC)) - datetime.now(UTC)) < RENEWED_BEFORE:
            self._host.say(
                f"warning: a node's certificate expires {remaining(left)}, and this machine lacks the CA."
                " Run `replog compose certificates` in the clone that has it.",
                stderr=True,
            )

    def _send(self, node: str, directory: Path) -> None:
        held, files = self._held[node], {}
        for name in _NAMES:
            if (path := directory / name).exists():
                files[_LOCKED_KEY if name == _KEY and _LOCKED_KEY in held else name] = path.read_bytes()
        files[_ISSUED] = b"".join(sorted(set((self._authority / _ISSUED).read_bytes().splitlines(keepends=True))))
        if not (changed := {name: data for name, data in files.items() if held.get(name) != data}):
            return
        self._host.say(f"Updating the certificates of {self._stations[node].name}.")
        # The node may be running, so it must never see a partly written file.
        script = (
            f"cd /store/certificates/{node}; rm -rf .new; mkdir .new; tar x -C .new; chown -R 10001:10001 .;"
            f" chmod 700 .; sync .new/*; for each in {' '.join(changed)}; do mv .new/$each .; done; rmdir .new; sync ."
        )
        self._stations[node].shell(script, given=_packed(changed))


def make_kept_directory(inventory: Inventory, home: Path = Path()) -> None:
    inventory.kept.mkdir(mode=0o700, parents=True, exist_ok=True)
    (inventory.kept / "certificates").mkdir(mode=0o700, exist_ok=True)  # a teammate copies the CA into it
    with suppress(OSError):  # Windows may not allow links; only the printed paths depend on this one
        if (link := home / LINK).is_symlink():
            link.unlink()
        link.symlink_to(inventory.kept, target_is_directory=True)


def set_aside(inventory: Inventory) -> None:
    """Make room for another CA, without deleting the present one."""
    if any((root := inventory.kept / "certificates").glob("*")):
        root.rename(root.with_name(f"certificates-{datetime.now(UTC):%Y%m%dT%H%M%S.%fZ}"))


def _renew(authority: Authority, directory: Path, address: str = "") -> bool:
    """Renew a certificate if it is due. If it is of no use, delete it and return False."""
    with suppress(ConfigError):  # it is missing, revoked or from another CA
        found = describe(CertificateFiles.in_directory(str(directory)))
        is_for_it = not address or (
            found.identity is not None and found.identity.name == directory.name and _is_among(address, found.hosts)
        )
        if is_for_it:
            authority.renew_if_due(str(directory))
            return True
    for name in (_KEY, _CERTIFICATE):
        (directory / name).unlink(missing_ok=True)
    return False


def _is_among(address: str, hosts: Iterable[str]) -> bool:
    with suppress(ValueError):
        address = str(ipaddress.ip_address(address))
    return address in hosts


def _fetch(station: Station) -> _Files:
    data = station.shell(f"tar c -C /store/certificates/{station.node} .")
    with tarfile.open(fileobj=io.BytesIO(data)) as archive:
        members = {member.name.removeprefix("./"): member for member in archive if member.isfile()}
        files = {name: archive.extractfile(members[name]) for name in (*_NAMES, _LOCKED_KEY) if name in members}
        return {name: file.read() for name, file in files.items() if file is not None}


def _packed(files: _Files) -> bytes:
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as archive:
        for name, data in files.items():
            member = tarfile.TarInfo(name)
            member.size, member.mode = len(data), 0o600
            archive.addfile(member, io.BytesIO(data))
    return buffer.getvalue()
