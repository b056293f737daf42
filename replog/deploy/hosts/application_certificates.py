"""The client certificates of the application's containers, which run beside each node.

Each host has its own key for each service, so that the keys of a host that leaves can be revoked.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

from cryptography import x509

from replog.config import AUTHORITY_FILE
from replog.deploy.engine import for_each
from replog.deploy.hosts.certificate_volume import CERTIFICATE, KEY, CertificateVolume, renew
from replog.deploy.hosts.station import Station
from replog.security.authority import Authority
from replog.security.identity import ClientRole, identity_in
from replog.security.pem import read_certificates
from replog.security.trust import key_mark

_NAMES = (AUTHORITY_FILE, KEY, CERTIFICATE)


class Application(NamedTuple):
    service: str
    role: ClientRole
    user: str
    """The owner of its files, as `chown` takes it."""


class _Holder(NamedTuple):
    node: str
    application: Application

    def directory(self, root: Path) -> Path:
        return root / f"{self.node}.{self.application.service}"


def volume_name(project: str, service: str) -> str:
    return f"{project}-{service}-certificates"


class ApplicationCertificates:
    def __init__(self, stations: Mapping[str, Station], applications: Sequence[Application]) -> None:
        def fetch(holder: _Holder) -> CertificateVolume:
            station, (service, _, user) = stations[holder.node], holder.application
            return CertificateVolume(station, _NAMES, service, volume_name(station.project, service), user)

        self._volumes = for_each([_Holder(node, each) for node in stations for each in applications], fetch)

    def _has_role(self, holder: _Holder) -> bool:
        held = self._volumes[holder].held.get(CERTIFICATE)
        subject = identity_in(x509.load_pem_x509_certificate(held)) if held else None
        return subject is not None and subject.role is holder.application.role

    def are_issued(self) -> bool:
        return all(map(self._has_role, self._volumes))

    def update(self, authority: Authority, root: Path) -> list[bytes]:
        """Issue and renew below `root`. Returns the node, service and mark of each key."""
        lines = []
        for holder, volume in self._volumes.items():
            (directory := holder.directory(root)).mkdir()
            for name, data in volume.held.items() if self._has_role(holder) else ():
                (directory / name).write_bytes(data)
            if not renew(authority, directory):
                authority.certify_client(str(directory), holder.application.service, holder.application.role)
            mark = key_mark(read_certificates(str(directory / CERTIFICATE))[0])
            lines.append(f"{holder.node} {holder.application.service} {mark}".encode())
        return lines

    def send(self, root: Path) -> None:
        def send(holder: _Holder) -> None:
            volume = self._volumes[holder]
            volume.store(volume.changed({name: (holder.directory(root) / name).read_bytes() for name in _NAMES}))

        for_each(self._volumes, send)


def superseded_keys(recorded: Iterable[bytes], present: Collection[bytes], moved: Collection[str]) -> dict[str, str]:
    """Return revocations for the keys that were replaced, or that a `moved` node has left."""
    holders = {tuple(line.decode().split()[:2]) for line in present}
    former = (line.decode().split() for line in recorded if line not in present)
    return {mark: f"{mark}  client {name}" for node, name, mark in former if node in moved or (node, name) in holders}
