"""From cluster version 14 on, a node that forwards an admin's call names the caller."""

import json
import logging
from pathlib import Path

import pytest

from replog.client import AdminClient
from replog.client.admin import add_learner
from replog.net.dial import fetch
from replog.rpc import client_pb2 as pb
from replog.security.audit import CALLER_HEADER, AuditLog, on_behalf_of
from replog.security.callers import TRUSTED
from replog.server.local import LocalCluster, free_ports
from tests import ROOT
from tests.fault.conftest import FAST, SMALL
from tests.fault.operations.test_rolling_upgrade import lead, old_program

PROPOSAL = ROOT / "tests/data/compat/forwarded-proposal-14.bin"
FORMAT_13 = "270eda3a"


def test_the_bytes_of_a_forwarded_caller_do_not_change():
    audit = AuditLog("n2")
    audit.cluster_version = lambda: 14

    with audit.serving("127.0.0.1:41230", TRUSTED):
        proposal = pb.Propose(commands=[b"command"], on_behalf_of=on_behalf_of.get())

    assert proposal.SerializeToString() == PROPOSAL.read_bytes()
    assert CALLER_HEADER == "replog-caller"


def test_the_leader_reads_the_caller_of_the_fixture(caplog):
    caplog.set_level(logging.INFO, "replog.audit")

    AuditLog("n1").called("", TRUSTED, "add", "done", claim=pb.Propose.FromString(PROPOSAL.read_bytes()).on_behalf_of)

    record = json.loads(caplog.messages[-1])
    assert (record["address"], record["forwarded_by"]) == ("127.0.0.1:41230", "n2")


@pytest.mark.long
@pytest.mark.parametrize(("leader", "follower"), [("n1", "n2"), ("n2", "n1"), ("n2", "n3")])
async def test_calls_are_forwarded_without_their_caller_while_n1_runs_an_earlier_release(tmp_path, leader, follower):
    with LocalCluster.create(str(tmp_path / "cluster"), cluster=FAST, node=SMALL) as cluster:
        new, old = cluster.command, (*old_program(FORMAT_13, tmp_path), "serve")
        for name in cluster.nodes:
            cluster.command = old if name == "n1" else new
            cluster.command_prefixes[name] = ("env", f"REPLOG_AUDIT_FILE={tmp_path / name}")
            cluster.start(name)
        try:
            await cluster.wait_serving()
            await lead(cluster, leader)
            address = cluster.nodes[follower].address

            # The first call is forwarded as a proposal, and the second as a call of the admin API.
            assert (await fetch(address, None, "POST", "/v3/auth/role/add", [], b'{"name": "pay"}', 60))[0] == 200
            async with AdminClient(address, forward=True, timeout=60) as admin:
                await admin.change_membership([add_learner("extra", f"127.0.0.1:{free_ports(1)[0]}")])
        finally:
            await cluster.disconnect()
        cluster.stop(leader)  # this flushes its audit log

    records = [json.loads(line) for line in Path(tmp_path, leader).read_text().splitlines()]
    assert any(record["action"].endswith("/ChangeMembership") for record in records)
    assert [record for record in records if record.get("forwarded_by")] == []
