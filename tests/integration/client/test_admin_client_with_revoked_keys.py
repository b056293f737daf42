"""An operator's client that knows of stolen keys judges the connection that it calls on."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from replog.client import AdminClient
from replog.client.admin import Unreachable, add_voter
from replog.config import CertificateFiles
from replog.errors import OutcomeUnknown, PeerRefused, PermissionDenied
from replog.net.certificates import Certificates
from replog.security.identity import ClientRole
from tests.integration.cluster_of_nodes import nodes, until
from tests.support.certificates import EXPIRED, Authority, revoke
from tests.unit.net.served_site import serving


def wary(authority: Authority, role: ClientRole = ClientRole.ADMIN, days: float = 30) -> CertificateFiles:
    files = authority.client("anna", role, days=days)
    revoke(authority.client("eve"), known_to=files)
    return files


async def test_a_thief_gains_nothing_by_passing_the_first_connection_on(tmp_path: Path) -> None:
    authority = Authority(tmp_path)
    files, stolen, real = authority.client("anna"), authority.node("n2"), Certificates(authority.node("n1"))
    revoke(stolen, known_to=files)
    thief = Certificates(stolen).for_server()
    async with serving(real) as site, AdminClient(site.address, tls=files) as admin:
        with pytest.raises(Unreachable):  # it is believed, but has no such service
            await admin.status()
        real.for_server = lambda: thief  # type: ignore[method-assign]
        for slot in [*site.slots]:
            slot.transport.abort()

        with pytest.raises(PeerRefused, match="revoked"):
            await admin.status()
        with pytest.raises(PeerRefused, match="revoked"):
            await admin.status()


async def test_answers_and_refusals_are_as_ever(tmp_path: Path) -> None:
    authority = Authority(tmp_path)
    async with nodes(1, authority=authority) as cluster:
        address = cluster.nodes["n1"].bound_address
        async with AdminClient(address, tls=wary(authority, ClientRole.READER)) as reader:
            assert await reader.status()
            with pytest.raises(PermissionDenied, match="needs the role admin"):
                await reader.transfer_leadership("n" * 20_000)
        async with AdminClient(address, tls=wary(authority, days=EXPIRED)) as late:
            with pytest.raises(PeerRefused):
                await late.take_snapshot()
    async with AdminClient("127.0.0.1:1", tls=wary(authority)) as admin:
        with pytest.raises(Unreachable):
            await admin.take_snapshot()


async def test_a_call_ends_with_its_client(tmp_path: Path) -> None:
    authority = Authority(tmp_path)
    async with nodes(1, authority=authority) as cluster:
        async with AdminClient(cluster.nodes["n1"].bound_address, tls=wary(authority)) as admin:
            call = asyncio.create_task(admin.change_membership([add_voter("n2", "127.0.0.1:1")], force=True))
            await until(lambda: "n2" in cluster.nodes["n1"].status().membership.nodes)

        with pytest.raises(OutcomeUnknown):
            await call
