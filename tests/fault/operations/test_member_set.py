"""`replog member set` on real processes."""

import pytest

from replog.server.local_files import free_ports
from tests.fault.operations.operating import endpoints, replog
from tests.fault.test_kills import running

pytestmark = [pytest.mark.long, pytest.mark.fault, pytest.mark.slow]


async def test_it_adds_and_removes_the_difference_and_can_be_repeated(make_cluster):
    cluster = make_cluster()
    async with running(cluster) as leader:
        kept, dead = (node for node in cluster.nodes if node != leader)
        address, unused = cluster.node(kept).address, f"127.0.0.1:{free_ports(1)[0]}"
        set_members = ("member", "set", "-e", endpoints(cluster))
        assert "at least one current voter" in (await replog(*set_members, f"n9={address}", code=2)).err
        assert "member update" in (await replog(*set_members, f"{kept}={unused}", code=2)).err
        cluster.kill(dead)

        await replog(*set_members, f"{kept}={address}", f"n4={unused}")

        assert (await replog(*set_members, f"{kept}={address},n4={unused}")).out == f"the members are {kept}, n4\n"
        listed = (await replog("member", "list", "-e", address, "--json")).json
        assert (listed["voters"], listed["learners"]) == ([kept], ["n4"])
