"""`replog member`: list and change the membership of a running cluster."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Annotated, Final

import typer

from replog.cli import values
from replog.cli.cluster.common import checked_name, do_at_leader, show_report
from replog.cli.cluster.tables import print_members
from replog.cli.options import ClientCertificates, Directory, Endpoints, Timeout, Where, find_cluster
from replog.cli.output import JSON_OPTION
from replog.client.admin import AdminClient, add_learner, add_voter, demote, promote, remove, update_address
from replog.errors import ConfigError, NotLeader
from replog.rpc import admin_pb2 as pb
from replog.security.discovery import DIRECTORY_DEFAULT
from replog.validation import parsing

member = typer.Typer(
    name="member",
    help="List and change cluster membership.",
    no_args_is_help=True,
    rich_markup_mode=None,
)

CatchUpTimeout = Annotated[
    float,
    typer.Option(
        "--timeout",
        parser=values.duration(0.1),
        metavar="DURATION",
        help="Timeout. Run the command again to resume.",
    ),
]
Force = Annotated[
    bool, typer.Option("--force", help="Proceed even if too few voters are reachable or a learner is behind.")
]
NodeName = Annotated[str, typer.Argument(metavar="NODE", help="Node ID.", show_default=False)]
Address = Annotated[
    str, typer.Argument(metavar="ADDRESS", help="The host:port that peers connect to.", show_default=False)
]
CATCH_UP_SECONDS: Final = 3_600.0


@member.command(name="list")
def list_members(
    endpoints: Endpoints = None,
    directory: Directory = DIRECTORY_DEFAULT,
    certificates: ClientCertificates = None,
    timeout: Timeout = 5.0,
    as_json: bool = JSON_OPTION,
) -> None:
    """List voters and learners, with addresses and incarnations."""
    show_report(find_cluster(endpoints, directory, certificates), timeout, as_json, print_members)


@member.command(name="add-learner")
def add_learner_command(
    node: NodeName,
    address: Address,
    endpoints: Endpoints = None,
    directory: Directory = DIRECTORY_DEFAULT,
    certificates: ClientCertificates = None,
    stays: Annotated[
        bool, typer.Option("--read-replica", help="Do not promote the node when it has caught up.")
    ] = False,
    force: Force = False,
    timeout: Timeout = 30.0,
    as_json: bool = JSON_OPTION,
) -> None:
    """Add a node as a learner.

    Start the node without initial members. It waits for the leader to contact it, and is promoted
    to voter when it has caught up.
    """
    _change(
        find_cluster(endpoints, directory, certificates),
        timeout,
        as_json,
        [add_learner(checked_name(node), _checked_address(address), stays=stays)],
        force,
    )


def _add_command(name: str, change: Callable[[str], pb.MemberChange], text: str) -> None:
    """Register a command that takes only a node ID. `text` is its help."""

    @member.command(name=name, help=text)
    def command(
        node: NodeName,
        endpoints: Endpoints = None,
        directory: Directory = DIRECTORY_DEFAULT,
        certificates: ClientCertificates = None,
        force: Force = False,
        timeout: Timeout = 30.0,
        as_json: bool = JSON_OPTION,
    ) -> None:
        where = find_cluster(endpoints, directory, certificates)
        _change(where, timeout, as_json, [change(checked_name(node))], force)


_add_command("promote", promote, "Promote a learner that has caught up to voter.")
_add_command("demote", demote, "Demote a voter to learner, until it is promoted again.")
_add_command(
    "remove",
    remove,
    "Remove a node from the cluster.\n\nThe node is notified and stops serving. A leader first transfers leadership.",
)


@member.command(name="update")
def update_command(
    node: NodeName,
    address: Address,
    endpoints: Endpoints = None,
    directory: Directory = DIRECTORY_DEFAULT,
    certificates: ClientCertificates = None,
    force: Force = False,
    timeout: Timeout = 30.0,
    as_json: bool = JSON_OPTION,
) -> None:
    """Change a member's address."""
    _change(
        find_cluster(endpoints, directory, certificates),
        timeout,
        as_json,
        [update_address(checked_name(node), _checked_address(address))],
        force,
    )


@member.command(name="change")
def change_command(
    changes: Annotated[
        list[str],
        typer.Argument(
            metavar="VERB=NODE[@ADDRESS]...",
            help="add-learner=n4@host:port, add-voter=n5@host:port, update=n3@host:port, "
            "promote=n4, demote=n2, remove=n1",
            show_default=False,
        ),
    ],
    endpoints: Endpoints = None,
    directory: Directory = DIRECTORY_DEFAULT,
    certificates: ClientCertificates = None,
    force: Force = False,
    timeout: Timeout = 30.0,
    as_json: bool = JSON_OPTION,
) -> None:
    """Apply several membership changes atomically."""
    _change(
        find_cluster(endpoints, directory, certificates),
        timeout,
        as_json,
        [parse_change(text) for text in changes],
        force,
    )


@member.command(name="set")
def set_command(
    members: Annotated[
        list[str], typer.Argument(metavar="NODE=ADDRESS...", help="Every member to have.", show_default=False)
    ],
    endpoints: Endpoints = None,
    directory: Directory = DIRECTORY_DEFAULT,
    certificates: ClientCertificates = None,
    timeout: CatchUpTimeout = 60.0,
    as_json: bool = JSON_OPTION,
) -> None:
    """Add and remove members until the cluster has exactly these.

    New nodes become learners, and need not be running yet. All others, read replicas included, are
    removed one at a time. It is safe to interrupt the command and run it again.
    """
    wanted = parsing.members("NODE=ADDRESS", ",".join(members))
    for node in wanted:
        checked_name(node)
    where = find_cluster(endpoints, directory, certificates)
    do_at_leader(where, timeout, as_json, lambda admin: _set_members(admin, wanted), repeatable=True)


async def _set_members(admin: AdminClient, wanted: Mapping[str, str]) -> str:
    status = await admin.status()
    membership, leader = status["membership"], status["leader"]
    current = {node: member["address"] for node, member in membership["members"].items()}
    if status["role"] != "leader":  # its membership may be out of date
        raise NotLeader(leader, current.get(leader))
    if wanted.keys().isdisjoint(membership["voters"]):
        raise ConfigError("NODE", ", ".join(wanted), f"at least one current voter: {', '.join(membership['voters'])}")
    for node, address in wanted.items():
        if current.get(node, address) != address:
            raise ConfigError(node, address, f"its address, {current[node]}; `replog member update` moves a node")
    changes = [add_learner(node, address) for node, address in wanted.items() if node not in current]
    active = {peer["node"] for peer in status["peers"] if peer["recently_active"]}
    # Unresponsive members go first, so that the rest keep a majority, and the leader goes last.
    changes += map(remove, sorted(current.keys() - wanted, key=lambda node: (node == leader, node in active, node)))
    done = [await admin.change_membership([change]) for change in changes]
    return "; ".join(done) or f"the members are {', '.join(sorted(wanted))}"


@member.command(name="replace")
def replace_command(
    old: Annotated[str, typer.Argument(metavar="OLD", help="The member to remove.", show_default=False)],
    new: Annotated[
        str,
        typer.Argument(
            metavar="NEW", help="Its replacement. The same ID as OLD acts like `readmit`.", show_default=False
        ),
    ],
    address: Annotated[
        str, typer.Argument(metavar="ADDRESS", help="host:port of NEW, unless it is a member already.")
    ] = "",
    endpoints: Endpoints = None,
    directory: Directory = DIRECTORY_DEFAULT,
    certificates: ClientCertificates = None,
    force: Force = False,
    timeout: CatchUpTimeout = CATCH_UP_SECONDS,
    as_json: bool = JSON_OPTION,
) -> None:
    """Replace member OLD with NEW.

    NEW joins as a learner and catches up. If OLD is the leader, it transfers leadership. One
    membership change then swaps the two. It is safe to interrupt the command and run it again.
    """
    outgoing, incoming = checked_name(old), checked_name(new)
    where = _checked_address(address) if address else ""
    do_at_leader(
        find_cluster(endpoints, directory, certificates),
        timeout,
        as_json,
        lambda admin: admin.replace(outgoing, incoming, where, force=force),
        watch=incoming,
        repeatable=True,
    )


@member.command(name="readmit")
def readmit_command(
    node: NodeName,
    address: Annotated[str, typer.Argument(metavar="ADDRESS", help="New host:port, if the address has changed.")] = "",
    endpoints: Endpoints = None,
    directory: Directory = DIRECTORY_DEFAULT,
    certificates: ClientCertificates = None,
    force: Force = False,
    timeout: CatchUpTimeout = CATCH_UP_SECONDS,
    as_json: bool = JSON_OPTION,
) -> None:
    """Readmit a node whose data was wiped or restored.

    The node rejoins as a learner first. It is safe to interrupt the command and run it again.
    """
    name, where = checked_name(node), _checked_address(address) if address else ""
    do_at_leader(
        find_cluster(endpoints, directory, certificates),
        timeout,
        as_json,
        lambda admin: admin.readmit(name, where, force=force),
        watch=name,
        repeatable=True,
    )


def _change(where: Where, timeout: float, as_json: bool, changes: list[pb.MemberChange], force: bool) -> None:
    do_at_leader(where, timeout, as_json, lambda admin: admin.change_membership(changes, force=force))


def parse_change(text: str) -> pb.MemberChange:
    """One ``VERB=NODE[@ADDRESS]``. Raises BadParameter, `ConfigError`."""
    verb, equals, rest = parsing.trim(text).partition("=")
    verb = verb.strip().lower().replace("_", "-")
    node, at, address = rest.partition("@")
    needs_address = verb in ("add-learner", "add-voter", "update")
    if not equals or bool(at) != needs_address:
        raise typer.BadParameter(
            f"{text!r} is not a membership change; expected a form such as add-learner=n4@host:port or remove=n1"
        )
    node = checked_name(node)
    if needs_address:
        address = _checked_address(address)
    match verb:
        case "add-learner":
            return add_learner(node, address)
        case "add-voter":
            return add_voter(node, address)
        case "promote":
            return promote(node)
        case "demote":
            return demote(node)
        case "remove":
            return remove(node)
        case "update":
            return update_address(node, address)
    raise typer.BadParameter(
        f"{verb!r} is not a membership change; expected one of add-learner, add-voter, promote, demote, remove, update"
    )


def _checked_address(address: str) -> str:
    return parsing.address("ADDRESS", address)
