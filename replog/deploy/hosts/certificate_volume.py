"""The files of one certificate in a volume on a host. The operator's machine renews them."""

from __future__ import annotations

import io
import ipaddress
import shlex
import tarfile
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from replog.config import CertificateFiles
from replog.deploy.hosts.station import Station
from replog.errors import ConfigError
from replog.security.authority import Authority
from replog.security.description import describe

KEY: Final = "tls.key"
CERTIFICATE: Final = "tls.crt"
NODES_USER: Final = "10001:10001"


class CertificateVolume:
    def __init__(
        self, station: Station, names: Sequence[str], holder: str, volume: str = "", user: str = NODES_USER
    ) -> None:
        """Fetch the files with these `names`. Without a `volume`, they are the node's."""
        self._station, self._directory = station, f"/store/certificates/{holder}"
        self._mounts = [f"{volume}:{self._directory}"] if volume else []
        self._give = f"chown -R {shlex.quote(user)} ."
        # The user of an application can change without its certificate.
        script = f"cd {self._directory}; {self._give if volume else ':'}; tar c --exclude=logs --exclude=releases ."
        with tarfile.open(fileobj=io.BytesIO(station.shell(script, *self._mounts))) as archive:
            members = {member.name.removeprefix("./"): member for member in archive if member.isfile()}
            files = {name: archive.extractfile(members[name]) for name in names if name in members}
            self.held = {name: file.read() for name, file in files.items() if file is not None}

    def changed(self, files: Mapping[str, bytes]) -> dict[str, bytes]:
        return {name: data for name, data in files.items() if self.held.get(name) != data}

    def store(self, files: Mapping[str, bytes]) -> None:
        """Their user may be running, so it must never see a partly written file."""
        if not files:
            return
        buffer = io.BytesIO()
        with tarfile.open(fileobj=buffer, mode="w") as archive:
            for name, data in files.items():
                member = tarfile.TarInfo(name)
                member.size, member.mode = len(data), 0o600
                archive.addfile(member, io.BytesIO(data))
        script = (
            f"cd {self._directory}; rm -rf .new; mkdir .new; tar x -C .new; {self._give}; chmod 700 .; sync .new/*;"
            f" for each in {' '.join(files)}; do mv .new/$each .; done; rmdir .new; sync ."
        )
        self._station.shell(script, *self._mounts, given=buffer.getvalue())
        self.held.update(files)


def renew(authority: Authority, directory: Path, address: str = "") -> bool:
    """Renew a certificate if it is due. If it is of no use, delete it and return False."""
    with suppress(ConfigError):  # it is missing, revoked or from another CA
        found = describe(CertificateFiles.in_directory(str(directory)))
        is_for_it = not address or (
            found.identity is not None and found.identity.name == directory.name and _is_among(address, found.hosts)
        )
        if is_for_it:
            authority.renew_if_due(str(directory))
            return True
    for name in (KEY, CERTIFICATE):
        (directory / name).unlink(missing_ok=True)
    return False


def _is_among(address: str, hosts: Iterable[str]) -> bool:
    with suppress(ValueError):
        address = str(ipaddress.ip_address(address))
    return address in hosts
