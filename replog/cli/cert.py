"""`replog cert`: a certificate authority (CA) for clusters that span several machines.

Certificates are stored next to the CA that issues them::

    data/certificates/authority/    the CA; ca.key never leaves this machine
    data/certificates/client/       admin certificate, used by commands in this directory
    data/certificates/n1/           certificate of node n1; copy the directory to its machine
"""

from __future__ import annotations

from contextlib import AbstractContextManager
from datetime import UTC, datetime
from pathlib import Path
from typing import Annotated, Any, Final

import typer

from replog.cli import values
from replog.cli.exit_codes import EXIT_FAILURE
from replog.cli.groups import Commands
from replog.cli.options import Directory
from replog.cli.output import JSON_OPTION, Form, console, emit, print_result, print_warning
from replog.cli.rendering import new_table, print_table
from replog.config import AUTHORITY_FILE, CertificateFiles
from replog.deploy.hosts import inventory
from replog.deploy.hosts.environment import DEFAULT
from replog.errors import CallerError, ConfigError
from replog.security import compose_clients
from replog.security.authority import AUTHORITY_DAYS, CERTIFICATE_DAYS, KEY_FILE, RENEWED_BEFORE, Authority
from replog.security.description import describe, remaining, shown
from replog.security.discovery import DIRECTORY_DEFAULT, dir_option, directories_with
from replog.security.identity import ClientRole
from replog.security.revocation import revoke as revoke_certificates
from replog.server.local_files import certify
from replog.system.ownership import keeping_owner
from replog.text.escaping import quote
from replog.validation import parsing

_AUTHORITY: Final = "authority"
_CERTIFICATE: Final = "tls.crt"

app = Commands(name="cert", help="Issue, renew and revoke mTLS certificates.")

Days = Annotated[
    float,
    typer.Option("--days", parser=values.duration(0.01, "d"), metavar="DAYS", help="Validity period: 90, 12h, 1y."),
]
Out = Annotated[
    str | None, typer.Option("--out", parser=values.path, help="Output directory. Default: certificates/NAME in --dir.")
]
Directories = Annotated[
    list[str] | None,
    typer.Argument(metavar="[DIR]...", parser=values.path, help="Certificate directories. Default: all in --dir."),
]
IfMissing = Annotated[bool, typer.Option("--if-missing", help="Do nothing if the certificate already exists.")]


@app.command(short_help="Create the certificate authority (CA) of a new cluster.")
def ca(
    days: Days = AUTHORITY_DAYS,
    directory: Directory = DIRECTORY_DEFAULT,
    if_missing: IfMissing = False,
    as_json: bool = JSON_OPTION,
) -> None:
    """Create the certificate authority (CA) of a new cluster.

    Also issues an admin certificate, which commands in this directory use automatically, except for
    nodes at a loopback address: pass --certificates for those.
    """
    where = _inside(directory, _AUTHORITY)
    if if_missing and Path(where, AUTHORITY_FILE).exists():
        _print_done(as_json, where, f"{where}: a CA already exists")
        return
    with _keeping_owner(directory):
        Authority.create(where, days=days)
        certify(directory, [])
    _print_done(
        as_json,
        where,
        f"created the CA in {where}; its ca.key signs certificates: never copy it to a node. "
        "Commands in this directory use the cluster as an admin; for nodes at a loopback address, pass "
        f"--certificates {quote(_inside(directory, 'client'))}",
    )


@app.command(short_help="Issue a node certificate.")
def node(
    name: Annotated[str, typer.Argument(metavar="NODE", parser=values.word, help="Node ID.")],
    host: Annotated[
        list[str] | None,
        typer.Option(
            "--host",
            help="Host name or IP address that browsers, curl and etcd clients connect to; replog's own clients need"
            " none. Repeatable.",
        ),
    ] = None,
    days: Days = CERTIFICATE_DAYS,
    out: Out = None,
    directory: Directory = DIRECTORY_DEFAULT,
    if_missing: IfMissing = False,
    as_json: bool = JSON_OPTION,
) -> None:
    """Issue a node certificate. Copy its directory to the node's machine."""
    where = _new_directory(directory, name, out)
    if if_missing and Path(where, _CERTIFICATE).exists():
        _print_done(as_json, where, f"{where}: a certificate already exists")
        return
    with _keeping_owner(directory):
        _authority(directory).certify_node(where, name, parsing.items("--host", host or []), days=days)
    _print_done(
        as_json,
        where,
        f"issued the certificate of node {name} in {where}: copy the directory to its machine, "
        "and start the node with `replog serve --config FILE --certificates CERT_DIR`",
    )


@app.command(short_help="Issue a client certificate.")
def client(
    user: Annotated[str, typer.Argument(metavar="USER", parser=values.word, help="User name.")],
    role: Annotated[
        ClientRole,
        typer.Option(
            "--role",
            parser=values.member_of(ClientRole),
            help="monitor: status and metrics; reader: also queries and watches; writer: also commands and the change "
            "feed; admin: also membership changes, snapshots and leadership transfer.",
        ),
    ] = ClientRole.READER,
    host: Annotated[
        list[str] | None,
        typer.Option(
            "--host",
            help="Host name or IP address, if the application also uses this certificate as a server. Repeatable.",
        ),
    ] = None,
    days: Days = CERTIFICATE_DAYS,
    out: Out = None,
    directory: Directory = DIRECTORY_DEFAULT,
    if_missing: IfMissing = False,
    as_json: bool = JSON_OPTION,
) -> None:
    """Issue a client certificate for a user or an application."""
    where = _new_directory(directory, user, out)
    if if_missing and Path(where, _CERTIFICATE).exists():
        _print_done(as_json, where, f"{where}: a certificate already exists")
        return
    with _keeping_owner(directory):
        _authority(directory).certify_client(where, user, role, hosts=parsing.items("--host", host or []), days=days)
    _print_done(
        as_json,
        where,
        f"issued the certificate of {user} ({role.value}) in {where}: give it to commands with --certificates or "
        "REPLOG_CERTIFICATES, to a program with tls=",
    )


@app.command(short_help="Renew certificates that expire soon.")
def renew(
    directories: Directories = None, directory: Directory = DIRECTORY_DEFAULT, as_json: bool = JSON_OPTION
) -> None:
    """Renew certificates that expire soon, or whose CA has changed.

    Each keeps its key and the length of its validity period. Nodes reload the new files without a
    restart.
    """
    authority = _authority(directory)
    left = authority.valid_until - datetime.now(UTC)
    if left < RENEWED_BEFORE:
        print_warning(
            f"the CA certificate expires {remaining(left)}: replace it with `replog cert rotate{dir_option(directory)}`"
        )
    if not directories and (roles := compose_clients.listed_roles(directory)) is not None:
        for change in compose_clients.apply_roles(authority, directory, roles):
            print_warning(change)
    has_failed = False
    for where in directories or _all(directory):
        try:
            with _keeping_owner(directory):
                done = "renewed" if authority.renew_if_due(where) else "still good"  # scripts compare the JSON value
        except ConfigError as error:  # continue with the remaining directories
            has_failed, done = True, f"not renewed: {error}"
        print_result(as_json, {"directory": where, "done": done}, f"{where}: {done}")
    if has_failed:
        raise typer.Exit(EXIT_FAILURE)


@app.command(short_help="Revoke a certificate by name, file or serial number.")
def revoke(
    who: Annotated[
        str,
        typer.Argument(
            metavar="NAME",
            parser=values.path,
            help="A user or node; a certificate's file or directory; or its serial number, as audit.log or openssl "
            "prints it.",
        ),
    ],
    out: Annotated[
        str | None,
        typer.Option(
            "--out",
            parser=values.path,
            help="Also add it to the revoked.txt in this directory, such as a node's certificate directory.",
        ),
    ] = None,
    directory: Directory = DIRECTORY_DEFAULT,
    as_json: bool = JSON_OPTION,
) -> None:
    """Revoke a key, and with it every certificate that was ever issued for it.

    A name revokes all keys of that user or node. Certificates of your own CA can be revoked too.
    If the CA is in --dir, the key's files are deleted, so that you can issue new ones. Nodes that
    have the new revoked.txt close the affected connections in about a second.
    """
    _check_authority_of_hosts(directory)
    with _keeping_owner(directory):
        done = revoke_certificates(who, directory, out)
    for warning in done.warnings:
        print_warning(warning)
    _print_done(as_json, done.path, f"{who} is revoked in {done.path}: copy that file next to each node's certificates")


@app.command(short_help="Rotate the CA, in three steps.")
def rotate(directory: Directory = DIRECTORY_DEFAULT, as_json: bool = JSON_OPTION) -> None:
    """Rotate the CA without downtime. Run this command three times, once per step.

    After each step, run `replog cert renew` and copy the certificate directories to their machines.
    """
    where, authority = _inside(directory, _AUTHORITY), _authority(directory)
    renewal = f"`replog cert renew{dir_option(directory)}`"
    for other in _all(directory):
        if not authority.is_current_in(other):
            raise ConfigError(
                "certificates",
                other,
                f"certificates renewed since the last step: run {renewal} and copy the directories to "
                "their machines; or delete this one if it is unused",
            )
    done = authority.rotate()
    _print_done(as_json, where, f"step {done}. Now {renewal}, and copy the directories to their machines")


@app.command(short_help="Show and validate certificates.")
def show(
    directories: Directories = None, directory: Directory = DIRECTORY_DEFAULT, as_json: bool = JSON_OPTION
) -> None:
    """Show each certificate's subject and expiry, and check it against its key and CA.

    Exits with 1 if a certificate is unusable.
    """
    rows = [_described(where) for where in directories or _all(directory)]
    where = _inside(directory, _AUTHORITY)
    if not directories and Path(where, KEY_FILE).exists():
        ends = Authority.open(where).valid_until
        rows.append({"directory": where, "kind": "authority", "valid_until": ends.isoformat(), "problems": ()})
    if as_json:
        emit(Form.JSON, rows)
    else:
        _print(rows)
    if any(row["problems"] for row in rows):
        raise typer.Exit(EXIT_FAILURE)


def _described(where: str) -> dict[str, Any]:
    found = describe(CertificateFiles.in_directory(where))
    identity = found.identity
    return {
        "directory": where,
        "kind": identity.kind if identity is not None else None,
        "name": identity.name if identity is not None else None,
        "role": identity.role.value if identity is not None and identity.role is not None else None,
        "serial": identity.serial if identity is not None else None,
        "hosts": found.hosts,
        "valid_from": found.valid_from.isoformat(),
        "valid_until": found.valid_until.isoformat(),
        "authority": found.authority,
        "problems": found.problems,
    }


def _print(rows: list[dict[str, Any]]) -> None:
    table = new_table("subject", "role", "expires", "", "directory")
    for row in rows:
        ends = datetime.fromisoformat(row["valid_until"])
        who = f"{row['kind'] or 'unknown'} {row.get('name') or ''}"
        table.add_row(who, row.get("role") or "", shown(ends), remaining(ends - datetime.now(UTC)), row["directory"])
    out = console()
    print_table(out, table)
    for row in rows:
        for problem in row["problems"]:
            out.print(f"! {row['directory']}: {problem}", style="yellow", soft_wrap=True)


def _print_done(as_json: bool, where: str, text: str) -> None:
    print_result(as_json, {"directory": where, "done": text}, text)


def _inside(directory: str, name: str) -> str:
    return str(Path(directory) / "certificates" / name)


def _authority(directory: str) -> Authority:
    _check_authority_of_hosts(directory)
    return Authority.open(_inside(directory, _AUTHORITY))


def _check_authority_of_hosts(directory: str) -> None:
    """Replace the usual advice to create a CA, which the nodes on the hosts would not trust."""
    link = Path(directory)
    if (link.match(DEFAULT.link) or link.match(f"{DEFAULT.link}.*")) and not Path(
        _inside(directory, _AUTHORITY), KEY_FILE
    ).exists():
        raise CallerError(f"this clone lacks the cluster's CA. {inventory.way_to_certificates(link)}")


def _keeping_owner(directory: str) -> AbstractContextManager[None]:
    authority = _inside(directory, _AUTHORITY)
    return keeping_owner(authority if Path(authority).exists() else directory)


def _new_directory(directory: str, name: str, out: str | None) -> str:
    if out is None and name == _AUTHORITY:
        raise ConfigError("name", name, f"another name, or --out; {_inside(directory, name)} is reserved for the CA")
    return out or _inside(directory, name)


def _all(directory: str) -> list[str]:
    """Every directory with a certificate that `cert` or `up` has made in `directory`."""
    found = directories_with(_CERTIFICATE, directory)
    if not found:
        _check_authority_of_hosts(directory)
        raise ConfigError(
            "--dir", directory, f"a directory with certificates; `replog cert ca{dir_option(directory)}` creates one"
        )
    return found
