"""A node answers only from state that it has: every state of a node against every entry point."""

from __future__ import annotations

import asyncio
import re

import pytest

from replog.errors import DeadlineExceeded, NodeStopped, Unavailable
from replog.kv.commands import Grant, encode_command
from replog.kv.etcd.api import methods_of
from replog.kv.lock import enqueue_transaction, waiter_key
from replog.node.handlers.roles import NEEDS, SERVICE_PORT, in_session
from replog.node.node import Node
from replog.rpc import client_pb2
from replog.testing.shell import run
from tests.simulation.gate import states
from tests.simulation.gate.entry_points import EXEMPT, HELD, OTHERS, Refused, etcd_entries
from tests.simulation.gate.states import LOCKS, Scene
from tests.support.sweeps import sweep

SETTLED_SECONDS = 8
"""Then a node knows its state, and every grace period is over."""
ANSWER_SECONDS = 12


def etcd_api(scene):
    return scene.node._endpoints.services


def entries_of(scene):
    entries = [*OTHERS, *(etcd_entries(methods_of(etcd_api(scene))) if scene.is_store else ())]
    return [each for each in entries if each.only != ("objects" if scene.is_store else "store")]


async def hold_the_lock(scene):
    node = scene.cluster.nodes[scene.leader]
    if scene.is_store:
        await node.propose_many([encode_command(Grant(lease, 3_600)) for lease in (1, 2, 3)])
        await node.propose(encode_command(enqueue_transaction(waiter_key(HELD, 1), b"", 1)))
    else:
        await node.call(LOCKS.enter, HELD.decode(), "other", 3_600_000)
    await asyncio.sleep(1)


def begin(scene, entries):
    return [(entry, asyncio.create_task(entry.probe(scene))) for entry in entries]


async def outcome_of(entry, task):
    if not task.done():
        task.cancel()
        await asyncio.wait([task])
        return "open"
    error = task.exception()
    if isinstance(error, Refused | Unavailable | NodeStopped):
        return "refused"
    if isinstance(error, DeadlineExceeded) and entry.name.startswith("Node."):
        return "refused"  # the application waits for its own node for as long as it likes
    return "served" if error is None else repr(error)


def allowed(state, entry):
    if state in states.SERVING:
        return {"open" if entry.is_stream else "served"}
    if state in states.WITHOUT_QUORUM:
        if entry.is_stream:
            return {"open", "refused"}  # that depends on whether it needs the leader
        return {"refused"} if entry.needs_quorum else {"served"}
    if state in states.BEHIND and entry.is_stream and entry.name.startswith("Node."):
        return {"open", "refused"} if entry.name == "Node.lock" else {"open"}
    return {"refused"}


@pytest.mark.long
@pytest.mark.parametrize("kind", ["store", pytest.param("objects", marks=pytest.mark.long)])
@pytest.mark.parametrize(
    "state",
    sweep(
        [*states.SERVING, *states.WITHOUT_QUORUM, *states.BEHIND, *states.GONE],
        always=[states.healthy, states.cut_off, states.joining, states.failed],
    ),
    ids=lambda state: state.__name__,
)
def test_each_entry_point_serves_or_refuses_as_the_state_of_its_node_demands(state, kind):
    async def main():
        wrong = []

        async def verify(when, begun):
            for entry, task in begun:
                outcome = await outcome_of(entry, task)
                if when and outcome not in allowed(state, entry):
                    wrong.append(f"{entry}{' (stream)' if entry.is_stream else ''}, begun {when}: {outcome}")

        async with Scene(kind) as scene:
            await hold_the_lock(scene)
            entries, process = entries_of(scene), scene.node
            streams = begin(scene, [each for each in entries if each.is_stream])
            await asyncio.sleep(1)
            assert [str(entry) for entry, task in streams if task.done()] == []

            await state(scene)
            await asyncio.sleep(SETTLED_SECONDS)

            await verify("before" if scene.node is process else "", streams)
            requests = begin(scene, entries)
            await asyncio.sleep(ANSWER_SECONDS)
            await verify("after", requests)
        return wrong

    assert run(main(), may_leave=True) == []


def entry_points_of(scene):
    """Everything that a node answers, by asking the node."""
    api = etcd_api(scene)
    yield from ("service-port" if name == SERVICE_PORT else name for name in NEEDS)
    yield from ("/v1/objects", "/v1/locks")  # only a node with objects has them
    yield from scene.node._endpoints._admin_service.methods
    yield from (name for name in api.needs if not re.match(r"/v3(alpha|beta)?/", name))  # JSON has the methods of gRPC
    yield from (in_session(field.name) for field in client_pb2.Request.DESCRIPTOR.oneofs_by_name["content"].fields)
    for name in dir(Node):
        if not name.startswith("_"):
            yield f"Node.{name}"


def test_every_entry_point_is_in_the_matrix_or_has_a_reason_not_to_be():
    async def main():
        async with Scene("store") as scene:
            return {*entry_points_of(scene)}, {each.name for each in (*OTHERS, *entries_of(scene))}

    existing, covered = run(main())

    exempt = " ".join(EXEMPT.values()).split()
    ends = tuple(separator + name for name in exempt for separator in (".", ": "))
    missing = [name for name in existing - covered if name not in exempt and not name.endswith(ends)]
    assert missing == [], "add them to tests/simulation/gate/entry_points.py"
    assert covered <= existing
