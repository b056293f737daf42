"""Keeps the nodes' certificates in step with the CA, whose key never leaves the operator.

A node's volume is the truth about its certificate, because another clone may have renewed or
replaced it. Each run therefore fetches the files, updates them here, and sends back what changed.

A CA is replaced in two steps, which the nodes record so that no clone undoes them. After the first,
the former CA is *superseded*: it signs nothing, but its certificates stay valid, and the nodes keep
theirs, because the clients know no other CA yet. After the second, it is *dropped*.
"""

from __future__ import annotations

import tempfile
import time
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

from cryptography import x509
from cryptography.hazmat.primitives import hashes

from replog.config import AUTHORITY_FILE, REVOKED_FILE
from replog.deploy.engine import for_each
from replog.deploy.host import Failure, Host
from replog.deploy.hosts.application_certificates import Application, ApplicationCertificates, superseded_keys
from replog.deploy.hosts.certificate_volume import CERTIFICATE, KEY, CertificateVolume, renew
from replog.deploy.hosts.inventory import Inventory
from replog.deploy.hosts.station import Station
from replog.errors import ConfigError
from replog.security.authority import KEY_FILE, RENEWED_BEFORE, Authority
from replog.security.description import remaining, signer_of
from replog.security.discovery import directories_with
from replog.security.identity import ClientRole
from replog.security.pem import fits, read_certificates, read_keys, write_certificates, write_file
from replog.security.trust import add_revoked, read_revoked

_LOCKED_KEY: Final = "tls.key.locked"
"""The key's name during a restore or a recovery. See `replog.deploy.start_lock`."""
_ISSUED: Final = "issued.txt"
"""The CA's list of certificates. It has no secret, and the nodes carry it to other clones."""
_REPLACED: Final = "replaced.txt"
"""Lines of `superseded` or `dropped`, each with the fingerprint of a CA."""
_APPLICATIONS: Final = "applications.txt"
"""The node, the service and the mark of each key that an application's container has got."""
_RECORDS: Final = (_ISSUED, _REPLACED, _APPLICATIONS)
_NAMES: Final = (AUTHORITY_FILE, REVOKED_FILE, *_RECORDS, KEY, CERTIFICATE)
_RELOAD_SECONDS: Final = 3.0
"""A node looks for new files every second."""


class Certificates:
    def __init__(
        self,
        host: Host,
        inventory: Inventory,
        stations: Mapping[str, Station],
        applications: Sequence[Application] = (),
    ) -> None:
        """`stations` are the nodes that have volumes and an image."""
        self._host, self._inventory, self._stations = host, inventory, stations
        self._authority = inventory.kept / "certificates/authority"
        self._shown = f"{inventory.environment.link}/certificates/authority"
        self._command = f"replog compose{inventory.environment.option} certificates"
        self._volumes = for_each(stations, lambda node: CertificateVolume(stations[node], (*_NAMES, _LOCKED_KEY), node))
        self._held = {node: volume.held for node, volume in self._volumes.items()}
        self._applications = ApplicationCertificates(stations, applications)
        make_kept_directory(inventory)

    def _present(self) -> list[x509.Certificate]:
        held = (files[CERTIFICATE] for files in self._held.values() if CERTIFICATE in files)
        return [x509.load_pem_x509_certificate(each) for each in held]

    def _trusted(self) -> list[x509.Certificate]:
        """Return the CAs that any node trusts."""
        held = (files[AUTHORITY_FILE] for files in self._held.values() if AUTHORITY_FILE in files)
        return [*dict.fromkeys(each for bundle in held for each in x509.load_pem_x509_certificates(bundle))]

    def _lines(self, name: str) -> set[bytes]:
        """Return the lines of a record that the nodes and this machine keep. It only grows."""
        own = self._authority / name
        copies = [own.read_bytes() if own.exists() else b"", *(files.get(name, b"") for files in self._held.values())]
        return {line for each in copies for line in each.splitlines()}

    def _record(self, name: str, added: Iterable[bytes] = (), directory: Path | None = None) -> None:
        if lines := sorted({*self._lines(name), *added}):
            write_file(str((directory or self._authority) / name), b"".join(line + b"\n" for line in lines), 0o600)

    def _superseded(self) -> list[x509.Certificate]:
        """Return the superseded CAs that the nodes still trust."""
        lines = self._lines(_REPLACED)
        return [each for each in self._trusted() if _line("superseded", each) in lines]

    def has_authority(self) -> bool:
        """Whether this machine has the key of the cluster's CA."""
        if not (self._authority / KEY_FILE).exists():
            return False
        key, lines = read_keys(str(self._authority / KEY_FILE))[0], self._lines(_REPLACED)
        known = read_certificates(str(self._authority / AUTHORITY_FILE))
        if any(fits(key, each) and _line("superseded", each) in lines for each in known):
            return False
        return any(signer_of([each], known) for each in self._present())

    def require_authority(self) -> None:
        if not self.has_authority():
            raise Failure(
                f"this needs the cluster's CA, which is not on this machine. Copy {self._shown} from"
                f" the clone that started the cluster. If it is lost, run: {self._command} --add-ca"
            )

    def update(self, *, is_new_cluster: bool = False, revoked: Sequence[str] = (), ends_overlap: bool = False) -> None:
        """Issue and renew, and revoke the keys of the nodes in `revoked`, which have left.

        After a change, it gives the running nodes `_RELOAD_SECONDS` to load their files. Without
        the CA, it only warns of an expiry, unless a container lacks a certificate.
        """
        if is_new_cluster:
            if not (self._authority / AUTHORITY_FILE).exists():
                Authority.create(str(self._authority))
        elif not self.has_authority() and len(self._present()) == len(self._held) and self._applications.are_issued():
            if (self._authority / KEY_FILE).exists():
                self._host.say(
                    f"warning: {self._shown} is not the cluster's CA, so the nodes refuse its"
                    " certificates. Replace that directory with the one of the clone that has the CA.",
                    stderr=True,
                )
            self._warn_of_expiry(each.not_valid_after_utc for each in self._present())
            return
        else:
            self.require_authority()
        self._forget_dropped()
        authority = Authority.open(str(self._authority))
        with tempfile.TemporaryDirectory() as directory:  # no node's key stays on this machine
            self._update_nodes(authority, Path(directory), revoked, [] if ends_overlap else self._superseded())
            self._update_clients(authority)
            if any(for_each(self._stations, lambda node: self._send(node, Path(directory, node))).values()):
                time.sleep(_RELOAD_SECONDS)
            self._applications.send(Path(directory))  # now that the nodes trust their CA
        if (left := authority.valid_until - datetime.now(UTC)) < RENEWED_BEFORE:
            self._host.say(f"warning: the CA expires {remaining(left)}; see `replog cert rotate`", stderr=True)

    def replace_authority(self) -> None:
        """Issue every certificate from a new CA. The files of the former one are set aside."""
        ended = [_line(step, each) for each in self._trusted() for step in ("superseded", "dropped")]
        set_aside(self._inventory)
        make_kept_directory(self._inventory)
        self._authority.mkdir(mode=0o700)
        self._record(_REPLACED, ended)
        self.update(is_new_cluster=True)

    def add_authority(self) -> None:
        """Let a new CA issue all further certificates. This needs no key of the former one."""
        is_overlapping = any(_line("dropped", each) not in self._lines(_REPLACED) for each in self._superseded())
        if not (is_overlapping and self.has_authority()):  # or else this is a repetition
            if not (former := self._trusted()):
                raise Failure("no node has certificates yet")
            # The directory appears whole, so that no interruption leaves a CA without the records.
            new = Path(tempfile.mkdtemp(prefix=".authority-", dir=self._inventory.kept))
            Authority.create(str(new))
            write_certificates(str(new / AUTHORITY_FILE), [*former, *read_certificates(str(new / AUTHORITY_FILE))])
            self._record(_REPLACED, (_line("superseded", each) for each in former), new)
            add_revoked(str(new / REVOKED_FILE), read_revoked(str(self._authority / REVOKED_FILE)))
            if self._authority.exists():
                self._authority.rename(self._inventory.kept / f"authority-{datetime.now(UTC):%Y%m%dT%H%M%S.%fZ}")
            new.rename(self._authority)
        self.update()

    def drop_superseded(self) -> None:
        """Stop trusting the former CA."""
        self.require_authority()
        if not (former := self._superseded()):
            return
        for ends_overlap in (False, True):  # all nodes trust the new CA before any presents it
            self.update(ends_overlap=ends_overlap)
        self._record(_REPLACED, (_line("dropped", each) for each in former))
        self.update(ends_overlap=True)

    def _forget_dropped(self) -> None:
        """Another clone may have dropped a CA since this one got its copy."""
        path, lines = str(self._authority / AUTHORITY_FILE), self._lines(_REPLACED)
        known = read_certificates(path)
        if (left := [each for each in known if _line("dropped", each) not in lines]) != known:
            write_certificates(path, left)

    def _update_nodes(
        self, authority: Authority, root: Path, revoked: Sequence[str], superseded: Sequence[x509.Certificate]
    ) -> None:
        """A certificate from one of the `superseded` CAs stays while that CA is trusted."""
        for node, files in self._held.items():
            (root / node).mkdir()
            for name, data in files.items():
                (root / node / name.removesuffix(".locked")).write_bytes(data)
        self._merge_records(root)
        addresses = {node: station.machine.address for node, station in self._stations.items()}
        trusted = read_certificates(str(self._authority / AUTHORITY_FILE))
        staying = [
            node for node in addresses if _is_good(root / node, [each for each in superseded if each in trusted])
        ]
        for node in staying:
            write_certificates(str(root / node / AUTHORITY_FILE), trusted)
        renewed = (node for node in addresses if node not in staying)
        without_key = [node for node in renewed if not renew(authority, root / node, addresses[node])]
        # A node has one key. An earlier one is on a machine or a disk that it has left.
        for node in (*without_key, *revoked):
            marks = [mark for mark, kind in authority.keys_of(node).items() if kind == "node"]
            add_revoked(str(self._authority / REVOKED_FILE), {mark: f"{mark}  node {node}" for mark in marks})
        for node in without_key:
            authority.certify_node(str(root / node), node, [addresses[node]])
        self._record(_APPLICATIONS, keys := self._applications.update(authority, root))
        former = superseded_keys(self._lines(_APPLICATIONS), keys, (*without_key, *revoked))
        add_revoked(str(self._authority / REVOKED_FILE), former)
        for node in addresses:
            add_revoked(str(root / node / REVOKED_FILE), read_revoked(str(self._authority / REVOKED_FILE)))

    def _merge_records(self, root: Path) -> None:
        """Learn what other clones have issued and revoked with their copies of the CA."""
        self._record(_ISSUED)
        self._record(_REPLACED)
        for node in self._held:
            add_revoked(str(self._authority / REVOKED_FILE), read_revoked(str(root / node / REVOKED_FILE)))

    def _update_clients(self, authority: Authority) -> None:
        if not renew(authority, own := self._inventory.client_certificates):
            authority.certify_client(str(own), "operator", ClientRole.ADMIN)
        for directory in directories_with(CERTIFICATE, str(self._inventory.kept)):
            with suppress(ConfigError):  # another clone may have revoked it
                if authority.renew_if_due(directory):
                    self._host.say(f"Renewed {directory}; copy it to its application.")

    def _warn_of_expiry(self, ends: Iterable[datetime]) -> None:
        if (left := min(ends, default=datetime.max.replace(tzinfo=UTC)) - datetime.now(UTC)) < RENEWED_BEFORE:
            self._host.say(
                f"warning: a node's certificate expires {remaining(left)}, and this machine lacks the CA."
                f" Run `{self._command}` in the clone that has it.",
                stderr=True,
            )

    def _send(self, node: str, directory: Path) -> bool:
        """Store the files that have changed, and return whether a running node must load any."""
        held, files = self._held[node], {}
        may_run = KEY in held
        for name in _NAMES:
            if (path := directory / name).exists():
                files[_LOCKED_KEY if name == KEY and _LOCKED_KEY in held else name] = path.read_bytes()
        for name in _RECORDS:
            if lines := sorted(self._lines(name)):
                files[name] = b"".join(line + b"\n" for line in lines)
        if changed := self._volumes[node].changed(files):
            self._host.say(f"Updating the certificates of {self._stations[node].name}.")
            self._volumes[node].store(changed)
        return may_run and any(name not in _RECORDS for name in changed)


def make_kept_directory(inventory: Inventory, home: Path = Path()) -> None:
    inventory.kept.mkdir(mode=0o700, parents=True, exist_ok=True)
    (inventory.kept / "certificates").mkdir(mode=0o700, exist_ok=True)  # a teammate copies the CA into it
    with suppress(OSError):  # Windows may not allow links; only the printed paths depend on this one
        if (link := home / inventory.environment.link).is_symlink():
            link.unlink()
        link.symlink_to(inventory.kept, target_is_directory=True)


def set_aside(inventory: Inventory) -> None:
    """Make room for another CA, without deleting the present one."""
    if any((root := inventory.kept / "certificates").glob("*")):
        root.rename(root.with_name(f"certificates-{datetime.now(UTC):%Y%m%dT%H%M%S.%fZ}"))


def _line(step: str, authority: x509.Certificate) -> bytes:
    return f"{step} {authority.fingerprint(hashes.SHA256()).hex()}".encode()


def _is_good(directory: Path, signers: list[x509.Certificate]) -> bool:
    """Whether one of `signers` has issued the certificate there, and it is not due."""
    if not signers or not (directory / CERTIFICATE).exists():
        return False
    own = read_certificates(str(directory / CERTIFICATE))[0]
    is_due = own.not_valid_after_utc - datetime.now(UTC) < RENEWED_BEFORE
    return signer_of([own], signers) is not None and not is_due
