"""Real threads and TLS carry the reports of a stall to the holders of locks."""

import threading
import time

import pytest

import replog
import replog.blocking
from replog.server.local_files import free_ports
from tests.support.certificates import Authority

leases = []


class Report(replog.Replicated):
    @replog.query
    def outlast_the_leases(self) -> bool:
        ends = time.monotonic() + max(lease.remaining for lease in leases) + 1
        while all(leases) and time.monotonic() < ends:
            time.sleep(0.01)
        return all(leases)


@pytest.mark.long
@pytest.mark.slow
def test_the_leases_of_a_node_and_a_client_stay_true_while_the_node_is_blocked(tmp_path):
    authority, [port] = Authority(tmp_path), free_ports(1)
    address, files = f"127.0.0.1:{port}", authority.node("n1")
    config = replog.NodeConfig(
        node_id="n1",
        data_dir=str(tmp_path / "data"),
        bind_address=address,
        tls_certificate=files.certificate,
        tls_key=files.key,
        tls_ca=files.authority,
    )
    with (
        replog.blocking.Node(replog.ClusterConfig(initial_members={"n1": address}), config, Report()) as node,
        replog.blocking.ReplogClient([address], tls=authority.client("anna"), timeout=60) as client,
        client.lock("a") as first,
        node.lock("b") as second,
    ):
        leases[:] = first, second
        while sum(bool(each._writer) for each in [*node._inner._endpoints._clock_reports.watchers]) < 2:
            time.sleep(0.01)
        assert client.read(Report().outlast_the_leases)
    assert "replog-stalls" not in [each.name for each in threading.enumerate()]
