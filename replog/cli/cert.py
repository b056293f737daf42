"""`replog cert`: certificates, for whoever runs nodes on several machines.

All of them are kept in one place, beside the key that signs them::

    data/certificates/authority/    ca.key signs; it stays here
    data/certificates/client/       yours, as an admin: commands in this directory use it
    data/certificates/n1/           for node n1: copy the directory to its machine
"""

from __future__ import annotations

import sys
from collections.abc import Iterable
from datetime import UTC, datetime
from pathlib import Path
from typing import Annotated, Any, Final

import typer
from rich.table import Table

from replog.cli.exit_codes import EXIT_DAMAGE
from replog.cli.options import Directory
from replog.cli.output import JSON_OPTION, Form, console, emit, emit_one
from replog.config import AUTHORITY_FILE, REVOKED_FILE, CertificateFiles
from replog.errors import ConfigError
from replog.security.authority import AUTHORITY_DAYS, CERTIFICATE_DAYS, KEY_FILE, RENEWED_BEFORE, Authority
from replog.security.description import describe, remaining, shown
from replog.security.finding import DIRECTORY_DEFAULT
from replog.security.identity import Role, identity_in, serial_of
from replog.security.pem import read_certificates
from replog.security.trust import is_mark, key_mark
from replog.server.local_certificates import certify

_AUTHORITY: Final = "authority"
_CERTIFICATE: Final = "tls.crt"
_SERIAL_DIGITS_MIN: Final = 16
"""What is shorter may be a name: "ada" is hexadecimal, too. Our serial numbers have about 40."""
_KEY_DIGITS: Final = 64

app = typer.Typer(
    name="cert",
    help="Certificates: who is a node, and who may use the cluster.",
    no_args_is_help=True,
    rich_markup_mode=None,
)

Days = Annotated[float, typer.Option("--days", min=0.01, help="How long it counts.")]
Out = Annotated[
    str | None,
    typer.Option("--out", help="Directory to make it in. Default: certificates/NAME in --dir.", show_default=False),
]
IfMissing = Annotated[bool, typer.Option("--if-missing", help="Do nothing if there is one already.")]


def register(root: typer.Typer) -> None:
    """Add `cert` to the command line."""
    root.add_typer(app)


@app.command(short_help="Make the authority of a new cluster.")
def ca(
    days: Days = AUTHORITY_DAYS,
    directory: Directory = DIRECTORY_DEFAULT,
    if_missing: IfMissing = False,
    as_json: bool = JSON_OPTION,
) -> None:
    """Make the authority of a new cluster, which signs all other certificates.

    You get one as an admin, which commands in this directory use by themselves.
    """
    where = _inside(directory, _AUTHORITY)
    if if_missing and Path(where, AUTHORITY_FILE).exists():
        _say(as_json, where, f"{where}: there is an authority already")
        return
    Authority.create(where, days=days)
    certify(directory, [])
    _say(
        as_json,
        where,
        f"made the authority in {where}; its ca.key makes certificates: copy it to no node. "
        "Commands in this directory use the cluster as an admin",
    )


@app.command(short_help="Make the certificate of a node.")
def node(
    name: Annotated[str, typer.Argument(metavar="NODE", help="The node's id.", show_default=False)],
    host: Annotated[
        list[str] | None,
        typer.Option(
            "--host",
            help="A name or address under which browsers, curl and etcd's clients reach it; may be given several "
            "times. replog's own need none.",
            show_default=False,
        ),
    ] = None,
    days: Days = CERTIFICATE_DAYS,
    out: Out = None,
    directory: Directory = DIRECTORY_DEFAULT,
    if_missing: IfMissing = False,
    as_json: bool = JSON_OPTION,
) -> None:
    """Make the certificate of a node. Copy its directory to the node's machine."""
    where = _new_directory(directory, name, out)
    if if_missing and Path(where, _CERTIFICATE).exists():
        _say(as_json, where, f"{where}: there is a certificate already")
        return
    _authority(directory).certify_node(where, name, host or (), days=days)
    _say(
        as_json,
        where,
        f"made the certificate of node {name} in {where}: copy the directory to its machine, "
        "and start the node with `replog serve --certificates DIR`",
    )


@app.command(short_help="Make the certificate of a person or a program.")
def client(
    user: Annotated[str, typer.Argument(metavar="USER", help="Who it is for.", show_default=False)],
    role: Annotated[
        Role,
        typer.Option(
            "--role",
            help="reader: queries and watches; writer: also commands; admin: also members, snapshots and leaders.",
        ),
    ] = Role.READER,
    host: Annotated[
        list[str] | None,
        typer.Option(
            "--host",
            help="A name or address under which the program serves others with this certificate, as a database does; "
            "may be given several times.",
            show_default=False,
        ),
    ] = None,
    days: Days = CERTIFICATE_DAYS,
    out: Out = None,
    directory: Directory = DIRECTORY_DEFAULT,
    if_missing: IfMissing = False,
    as_json: bool = JSON_OPTION,
) -> None:
    """Make the certificate of a person or a program that uses the cluster."""
    where = _new_directory(directory, user, out)
    if if_missing and Path(where, _CERTIFICATE).exists():
        _say(as_json, where, f"{where}: there is a certificate already")
        return
    _authority(directory).certify_client(where, user, role, hosts=host or (), days=days)
    _say(
        as_json,
        where,
        f"made the certificate of {user} ({role.value}) in {where}: give it to commands with --certificates or "
        "REPLOG_CERTIFICATES, to a program with tls=",
    )


@app.command(short_help="Renew certificates that end soon.")
def renew(
    directories: Annotated[
        list[str] | None,
        typer.Argument(
            metavar="[DIR]...", help="Those in these directories. Default: all in --dir.", show_default=False
        ),
    ] = None,
    directory: Directory = DIRECTORY_DEFAULT,
    as_json: bool = JSON_OPTION,
) -> None:
    """Renew certificates that end soon, or whose authority has changed.

    They count for as long as before, and keys stay as they are. A node uses the new files at once,
    without a restart.
    """
    authority = _authority(directory)
    left = authority.valid_until - datetime.now(UTC)
    if left < RENEWED_BEFORE:
        print(f"! the authority itself ends {remaining(left)}: replace it with `replog cert rotate`", file=sys.stderr)
    has_failed = False
    for where in directories or _all(directory):
        try:
            done = "renewed" if authority.renew_if_due(where) else "still good"
        except ConfigError as error:  # the others are renewed all the same
            has_failed, done = True, f"not renewed: {error}"
        if as_json:
            emit_one(Form.JSON, {"directory": where, "done": done})
        else:
            print(f"{where}: {done}")
    if has_failed:
        raise typer.Exit(EXIT_DAMAGE)


@app.command(short_help="Shut out whoever has stolen a key.")
def revoke(
    who: Annotated[
        str,
        typer.Argument(
            metavar="NAME",
            help="Whose key was stolen; or the directory of the certificate; or its serial number, as in audit.log.",
            show_default=False,
        ),
    ],
    directory: Directory = DIRECTORY_DEFAULT,
    as_json: bool = JSON_OPTION,
) -> None:
    """Shut out whoever has stolen a key: no certificate that was ever made for it counts any more.

    Its files are deleted here, so that you can make new ones. Nodes that have the new revoked.txt
    close the thief's connections in about a second.
    """
    authority = _authority(directory)
    places = (_inside(directory, who), str(Path(directory, who, "certificates")), who)  # the second: by `up`
    where = next((path for path in places if Path(path, _CERTIFICATE).exists()), None)
    if where is not None:
        _revoke_key_in(authority, where)
    elif is_mark(who) and len(who) >= _SERIAL_DIGITS_MIN:
        _revoke_mark(authority, who.upper(), directory)
    else:
        raise ConfigError(
            "name",
            who,
            f"a name in {_inside(directory, '')}; for a certificate that is elsewhere, its directory, or its serial "
            "number in hexadecimal",
        )
    for other in _all(directory, AUTHORITY_FILE):  # a node whose certificate was deleted may still run
        authority.hand_out_revoked(other)
    path = str(Path(authority.directory, REVOKED_FILE))
    _say(as_json, path, f"{who} is shut out wherever {path} is: copy it beside the certificates of each node")


def _revoke_key_in(authority: Authority, where: str) -> None:
    files = CertificateFiles.in_directory(where)
    certificate = read_certificates(files.certificate)[0]
    identity = identity_in(certificate)
    authority.revoke(key_mark(certificate), f"{identity.kind} {identity.name}" if identity is not None else where)
    for path in (files.key, files.certificate):
        Path(path).unlink(missing_ok=True)


def _revoke_mark(authority: Authority, mark: str, directory: str) -> None:
    """With a serial number goes its key, as a renewal gives the same key another number."""
    authority.revoke(mark, "")
    key = authority.key_of(mark)
    for where in _all(directory, AUTHORITY_FILE):
        try:
            certificate = read_certificates(str(Path(where, _CERTIFICATE)))[0]
        except ConfigError:
            continue  # no damaged file holds up a revocation
        if {serial_of(certificate), key_mark(certificate)} & {mark, key}:
            key = key or key_mark(certificate)
            _revoke_key_in(authority, where)
    if key is not None:
        authority.revoke(key, f"the key of {mark}")
    elif len(mark) < _KEY_DIGITS:
        print(f"! {mark}: its key is not known here, so other certificates for that key still count", file=sys.stderr)


@app.command(short_help="Replace the authority, in three steps.")
def rotate(directory: Directory = DIRECTORY_DEFAULT, as_json: bool = JSON_OPTION) -> None:
    """Replace the authority without a pause: three times this command.

    After each time, run `replog cert renew` and copy the directories to their machines again.
    """
    where, authority = _inside(directory, _AUTHORITY), _authority(directory)
    for other in _all(directory):
        if not authority.is_known_in(other):
            raise ConfigError(
                "certificates",
                other,
                "those that were renewed since the last step: use `replog cert renew`, and copy the directories to "
                "their machines; or delete this one if nobody needs it",
            )
    done = authority.rotate()
    _say(as_json, where, f"step {done}. Now `replog cert renew`, and copy the directories to their machines")


@app.command(short_help="For whom certificates are, until when, and whether they fit.")
def show(
    directories: Annotated[
        list[str] | None,
        typer.Argument(
            metavar="[DIR]...", help="Those in these directories. Default: all in --dir.", show_default=False
        ),
    ] = None,
    directory: Directory = DIRECTORY_DEFAULT,
    as_json: bool = JSON_OPTION,
) -> None:
    """For whom certificates are, until when, and whether key and authority fit.

    Exit code 1 when one of them cannot be used.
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
        raise typer.Exit(EXIT_DAMAGE)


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
    table = Table(box=None, pad_edge=False, header_style="bold")
    for name in ("for", "role", "ends", "", "directory"):
        table.add_column(name, no_wrap=True)
    for row in rows:
        ends = datetime.fromisoformat(row["valid_until"])
        who = f"{row['kind'] or 'nobody'} {row.get('name') or ''}"
        table.add_row(who, row.get("role") or "", shown(ends), remaining(ends - datetime.now(UTC)), row["directory"])
    out = console()
    out.print(table)
    for row in rows:
        for problem in row["problems"]:
            out.print(f"! {row['directory']}: {problem}", style="yellow", markup=False, soft_wrap=True)


def _say(as_json: bool, where: str, text: str) -> None:
    if as_json:
        emit_one(Form.JSON, {"directory": where, "done": text})
    else:
        print(text)


def _inside(directory: str, name: str) -> str:
    return str(Path(directory) / "certificates" / name)


def _authority(directory: str) -> Authority:
    return Authority.open(_inside(directory, _AUTHORITY))


def _new_directory(directory: str, name: str, out: str | None) -> str:
    if out is None and name == _AUTHORITY:
        raise ConfigError("name", name, f"another one, or --out, as {_inside(directory, name)} is the authority's")
    return out or _inside(directory, name)


def _all(directory: str, file: str = _CERTIFICATE) -> Iterable[str]:
    """Every directory with such a `file` that `cert` or `up` has made in `directory`."""
    root = Path(directory)
    patterns = (f"certificates/*/{file}", f"*/certificates/{file}")
    found = [str(path.parent) for pattern in patterns for path in sorted(root.glob(pattern))]
    if not found:
        raise ConfigError("--dir", directory, "a directory with certificates; `replog cert ca` begins one")
    return found
