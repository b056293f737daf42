"""`replog etcd`: live migration of data between etcd and replog."""

from __future__ import annotations

import asyncio
from dataclasses import asdict, dataclass
from functools import cache, partial
from typing import Annotated, Final

import typer

from replog.cli import values
from replog.cli.exit_codes import NegativeAnswer
from replog.cli.groups import Commands
from replog.cli.options import ClusterOptions, Where
from replog.cli.output import JSON_OPTION, Form, emit_one, print_progress, print_warning, say
from replog.client.client import ReplogClient
from replog.errors import ConfigError
from replog.kv.client import KeyValueClient
from replog.kv.mirror.copying import FOLLOWING, Copied, Copying
from replog.kv.mirror.etcd_client import EtcdClient
from replog.kv.mirror.targets import Adopting, Putting
from replog.kv.mirror.users import UserCopy, check_readable, copy_users
from replog.net.certificates import HTTP2, Certificates, read_pem
from replog.net.grpc.client import NodeChannel
from replog.rpc.channel import GrpcioChannel
from replog.server.state_machine import KEY_VALUE
from replog.system import platform
from replog.validation import parsing

app = Commands(name="etcd", help="Migrate data from or to a running etcd.")

_MESSAGE_BYTES_MAX: Final = 2**31 - 1
_SILENT_SECONDS: Final = 30.0
"""How long either side may be unresponsive. Long enough for a leader election."""


@dataclass(frozen=True)
class CopyOptions:
    follow: Annotated[
        bool,
        typer.Option(
            "--follow", help="Keep replicating new writes until Ctrl-C. Stop the source's clients before you press it."
        ),
    ] = False
    replace: Annotated[
        bool,
        typer.Option("--replace", help="Overwrite the target and delete its other keys. Revisions are not kept."),
    ] = False
    cacert: Annotated[
        str, typer.Option("--cacert", parser=values.path, help="CA certificate to verify etcd with (PEM).")
    ] = ""
    cert: Annotated[str, typer.Option("--cert", parser=values.path, help="Client certificate for etcd (PEM).")] = ""
    key: Annotated[str, typer.Option("--key", parser=values.path, help="Private key of --cert (PEM).")] = ""
    user: Annotated[
        str,
        typer.Option("--user", envvar="REPLOG_ETCD_USER", help="NAME:PASSWORD for etcd, if authentication is enabled."),
    ] = ""
    replog_user: Annotated[
        str,
        typer.Option(
            "--replog-user", envvar="REPLOG_USER", help="NAME:PASSWORD for replog, if authentication is enabled."
        ),
    ] = ""


@app.command("import", short_help="Copy a running etcd into a replog cluster.")
def import_(
    source: Annotated[str, typer.Option("--from", help="Comma-separated etcd endpoints, as http://host:2379.")],
    options: CopyOptions = CopyOptions(),
    cluster: ClusterOptions = ClusterOptions(),
    as_json: bool = JSON_OPTION,
) -> None:
    """Copy all keys, leases, users and roles from a running etcd into a replog cluster.

    Keys keep their revisions and versions, so clients that have cached them keep working. This
    requires a target that is new or holds only an earlier copy. Both sides are compared at the end;
    exits with 1 if they differ. Run the command again to resume after an interruption. If etcd has
    authentication enabled, the cluster gets it too, and --user keeps its password there.
    """
    where = cluster.find(KEY_VALUE)

    async def copy() -> tuple[Copied, UserCopy]:
        async with (
            _etcd(source, "--from", options) as etcd,
            _replog(where, options.replog_user) as nodes,
            KeyValueClient(ReplogClient(where.addresses, cluster_id=where.cluster_id, tls=where.tls)) as store,
        ):
            into = Putting(nodes, replaces=True) if options.replace else Adopting(store, nodes)
            return await _copy(etcd, nodes, Copying(etcd, nodes, into, _print_step), follow=options.follow)

    _conclude(*asyncio.run(copy()), as_json=as_json)


@app.command(short_help="Copy a replog cluster into a running etcd.")
def export(
    target: Annotated[str, typer.Option("--to", help="Comma-separated etcd endpoints, as http://host:2379.")],
    options: CopyOptions = CopyOptions(),
    cluster: ClusterOptions = ClusterOptions(),
    as_json: bool = JSON_OPTION,
) -> None:
    """Copy all keys, leases, users and roles from a replog cluster into a running etcd.

    etcd assigns new revisions, and must be empty unless --replace is given. Both sides are compared
    at the end; exits with 1 if they differ. After an interruption, run the command again with
    --replace.
    """
    where = cluster.find(KEY_VALUE)

    async def copy() -> tuple[Copied, UserCopy]:
        async with _etcd(target, "--to", options) as etcd, _replog(where, options.replog_user) as nodes:
            return await _copy(
                nodes,
                etcd,
                Copying(nodes, etcd, Putting(etcd, replaces=options.replace), _print_step),
                follow=options.follow,
            )

    _conclude(*asyncio.run(copy()), as_json=as_json)


async def _copy(source: EtcdClient, target: EtcdClient, copying: Copying, *, follow: bool) -> tuple[Copied, UserCopy]:
    stop = asyncio.Event() if follow else None
    if stop is not None:
        platform.on_signals(asyncio.get_running_loop(), ("SIGINT", "SIGTERM"), lambda _: stop.set())
    await check_readable(source)
    copies: list[UserCopy] = []

    async def protect() -> None:
        copies.append(await copy_users(source, target, partial(say, stderr=True)))

    return await copying.run(stop, protect), copies[-1]


def _conclude(copied: Copied, users: UserCopy, *, as_json: bool) -> None:
    _report(copied, users, as_json=as_json)
    if copied.keys_written_since:
        raise NegativeAnswer(
            f"{copied.keys_written_since} keys changed at the source afterwards and were not copied: "
            "stop its clients and copy again before any write to the target"
        )


def _report(copied: Copied, users: UserCopy, *, as_json: bool) -> None:
    if as_json:
        emit_one(Form.JSON, {**asdict(copied), **asdict(users)})
        return
    say(f"{copied.keys} keys and {copied.leases} leases, as they were at revision {copied.revision}")
    if copied.target_revision != copied.revision:
        say(f"the target is at revision {copied.target_revision}: restart clients that cache revisions")
    say(f"both sides have the same: sha256 {copied.digest}")
    for kind, names in (("user", users.other_users), ("role", users.other_roles)):
        if names:
            say(f"! only on the target, not deleted: etcdctl {kind} delete NAME ({', '.join(names)})")
    if users.users or users.roles:
        say(f"{len(users.users)} users and {len(users.roles)} roles; passwords cannot be copied")
        say(f"! set their passwords: etcdctl user passwd NAME ({', '.join(users.users)})")
    if users.is_enabled:
        say("authentication is enabled, as at the source")


def _print_step(step: str, done: int, total: int) -> None:
    """Report progress on stderr: one line per step, updated in place on a terminal."""
    is_over = done == total and step != FOLLOWING
    text = f"{step}: {done} of {total}" if total else step
    print_progress(text, is_last=is_over)


def _etcd(endpoints: str, option: str, given: CopyOptions) -> EtcdClient:
    """Create the client for the external etcd. Raises `ConfigError`."""
    cacert, cert, key = given.cacert, given.cert, given.key
    needs_tls = parsing.endpoints(option, endpoints)
    if bool(cert) != bool(key):
        raise ConfigError("--cert, --key", cert or key, "both or neither")
    login = _login_of("--user", given.user)
    pems = [read_pem(path) if path else None for path in (cacert, key, cert)]
    channels = [
        GrpcioChannel(address, pems if is_https or cacert or cert else None, _MESSAGE_BYTES_MAX)
        for address, is_https in needs_tls.items()
    ]
    return EtcdClient(channels, user=login, timeout=_SILENT_SECONDS)


def _replog(where: Where, user: str) -> EtcdClient:
    """Create the client for the etcd API of the replog cluster."""
    login = _login_of("--replog-user", user)
    certificates = Certificates(where.tls, listens=False, alpn=HTTP2) if where.tls else None
    channels = [NodeChannel(address, certificates, _MESSAGE_BYTES_MAX) for address in where.addresses]
    return EtcdClient(channels, user=login, timeout=_SILENT_SECONDS, warn=cache(print_warning))


def _login_of(option: str, user: str) -> tuple[str, str] | None:
    """Parse optional ``NAME:PASSWORD`` credentials. Raises `ConfigError`."""
    name, colon, password = user.rstrip("\r\n").partition(":")
    if user and not (name and colon):
        raise ConfigError(option, name, "NAME:PASSWORD")
    return (name, password) if user else None
