"""`replog member`: list and change the membership of a running cluster."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Annotated, Final

import typer

from replog.cli import values
from replog.cli.cluster.calls import checked_name, do_at_leader, show_report
from replog.cli.cluster.tables import print_members
from replog.cli.groups import Commands
from replog.cli.options import Request
from replog.client.admin import AdminClient, add_learner, add_voter, demote, promote, remove, update_address
from replog.errors import ConfigError, NotLeader
from replog.rpc import admin_pb2 as pb
from replog.text.escaping import quote
from replog.validation import parsing

member = Commands(name="member", help="List and change cluster membership.")

CatchUpTimeout = Annotated[
    float,
    typer.Option(
        "--timeout", parser=values.duration(0.1), metavar="DURATION", help="Timeout. Run the command again to resume."
    ),
]
Force = Annotated[
    bool, typer.Option("--force", help="Proceed even if too few voters are reachable or a learner is behind.")
]
NodeName = Annotated[str, typer.Argument(metavar="NODE", help="Node ID.")]
Address = Annotated[str, typer.Argument(metavar="ADDRESS", help="The host:port that peers connect to.")]
_VERBS: Final[Mapping[str, Callable[..., pb.MemberChange]]] = {
    "add-learner": add_learner,
    "add-voter": add_voter,
    "promote": promote,
    "demote": demote,
    "remove": remove,
    "update": update_address,
}


@dataclass(frozen=True)
class ResumableRequest(Request):
    timeout: CatchUpTimeout = 3_600.0


@member.command(name="list")
def list_members(request: Request = Request(timeout=5.0)) -> None:
    """List voters and learners, with addresses and incarnations."""
    show_report(request, print_members)


@member.command(name="add-learner")
def add_learner_command(
    node: NodeName,
    address: Address,
    stays: Annotated[
        bool, typer.Option("--read-replica", help="Do not promote the node when it has caught up.")
    ] = False,
    force: Force = False,
    request: Request = Request(timeout=30.0),
) -> None:
    """Add a node as a learner.

    Start the node without initial members. It waits for the leader to contact it, and is promoted
    to voter when it has caught up.
    """
    _change(request, [add_learner(checked_name(node), _checked_address(address), stays=stays)], force)


def _add_command(name: str, text: str) -> None:
    """Register a command that takes only a node ID. `text` is its help."""

    @member.command(name=name, help=text)
    def command(node: NodeName, force: Force = False, request: Request = Request(timeout=30.0)) -> None:
        _change(request, [_VERBS[name](checked_name(node))], force)


_add_command("promote", "Promote a learner that has caught up to voter.")
_add_command("demote", "Demote a voter to learner, until it is promoted again.")
_add_command(
    "remove",
    "Remove a node from the cluster.\n\nThe node is notified and stops serving. A leader first transfers leadership.",
)


@member.command(name="update")
def update_command(
    node: NodeName, address: Address, force: Force = False, request: Request = Request(timeout=30.0)
) -> None:
    """Change a member's address."""
    _change(request, [update_address(checked_name(node), _checked_address(address))], force)


@member.command(name="change")
def change_command(
    changes: Annotated[
        list[str],
        typer.Argument(
            metavar="VERB=NODE[@ADDRESS]...",
            help="add-learner=n4@host:port, add-voter=n5@host:port, update=n3@host:port, "
            "promote=n4, demote=n2, remove=n1",
        ),
    ],
    force: Force = False,
    request: Request = Request(timeout=30.0),
) -> None:
    """Apply several membership changes atomically."""
    _change(request, [parse_change(text) for text in changes], force)


@member.command(name="set")
def set_command(
    members: Annotated[list[str], typer.Argument(metavar="NODE=ADDRESS...", help="Every member to have.")],
    request: ResumableRequest = ResumableRequest(timeout=60.0),
) -> None:
    """Add and remove members until the cluster has exactly these.

    New nodes become learners, and need not be running yet. All others, read replicas included, are
    removed one at a time. It is safe to interrupt the command and run it again.
    """
    wanted = parsing.members("NODE=ADDRESS", ",".join(members))
    for node in wanted:
        checked_name(node)
    do_at_leader(request, lambda admin: _set_members(admin, wanted), repeatable=True)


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
            raise ConfigError(
                node, address, f"its address, {current[node]}; `replog member update {node} {quote(address)}` moves it"
            )
    changes = [add_learner(node, address) for node, address in wanted.items() if node not in current]
    active = {peer["node"] for peer in status["peers"] if peer["recently_active"]}
    active.difference_update(status.get("stuck_voters", ()))
    # Unresponsive and stuck members go first, so that the rest keep a majority. The leader is last.
    changes += map(remove, sorted(current.keys() - wanted, key=lambda node: (node == leader, node in active, node)))
    done = [await admin.change_membership([change]) for change in changes]
    return "; ".join(done) or f"the members are {', '.join(sorted(wanted))}"


@member.command(name="replace")
def replace_command(
    old: Annotated[str, typer.Argument(metavar="OLD", help="The member to remove.")],
    new: Annotated[str, typer.Argument(metavar="NEW", help="Its replacement. The same ID as OLD acts like `readmit`.")],
    address: Annotated[
        str, typer.Argument(metavar="ADDRESS", help="host:port of NEW, unless it is a member already.")
    ] = "",
    force: Force = False,
    request: ResumableRequest = ResumableRequest(),
) -> None:
    """Replace member OLD with NEW.

    NEW joins as a learner and catches up. If OLD is the leader, it transfers leadership. One
    membership change then swaps the two. It is safe to interrupt the command and run it again.
    """
    outgoing, incoming = checked_name(old), checked_name(new)
    where = _checked_address(address) if address else ""
    do_at_leader(
        request, lambda admin: admin.replace(outgoing, incoming, where, force=force), watch=incoming, repeatable=True
    )


@member.command(name="readmit")
def readmit_command(
    node: NodeName,
    address: Annotated[str, typer.Argument(metavar="ADDRESS", help="New host:port, if the address has changed.")] = "",
    force: Force = False,
    request: ResumableRequest = ResumableRequest(),
) -> None:
    """Readmit a node whose data was wiped or restored.

    The node rejoins as a learner first. It is safe to interrupt the command and run it again.
    """
    name, where = checked_name(node), _checked_address(address) if address else ""
    do_at_leader(request, lambda admin: admin.readmit(name, where, force=force), watch=name, repeatable=True)


def _change(request: Request, changes: list[pb.MemberChange], force: bool) -> None:
    do_at_leader(request, lambda admin: admin.change_membership(changes, force=force))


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
    if verb not in _VERBS:
        raise typer.BadParameter(f"{verb!r} is not a membership change; expected one of {', '.join(_VERBS)}")
    return _VERBS[verb](node, _checked_address(address)) if needs_address else _VERBS[verb](node)


def _checked_address(address: str) -> str:
    return parsing.address("ADDRESS", address)
