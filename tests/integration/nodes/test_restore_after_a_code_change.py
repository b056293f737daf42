"""A snapshot that the code cannot read after a deployment is no reason to wipe the node."""

import pytest

from replog import ClusterConfig, NodeConfig
from replog.blocking import Node
from replog.errors import StateMachineFailed
from tests.integration.cluster_of_nodes import free_ports
from tests.integration.nodes.test_wrong_machine_kind import Sum


class WithDigest(Sum):
    def state_digest(self):
        return b"%d" % self.value


class Broken(Sum):
    def restore(self, source):
        raise ValueError("unknown format")


@pytest.mark.parametrize("old", [Sum, WithDigest])
def test_the_message_names_the_version_that_wrote_the_snapshot(tmp_path, old):
    address = f"127.0.0.1:{free_ports(1)[0]}"

    def node_with(machine, label):
        config = NodeConfig(node_id="n1", data_dir=tmp_path, bind_address=address, code_version=label)
        return Node(ClusterConfig(initial_members={"n1": address}), config, machine)

    with node_with(old(), "v1") as node:
        node.propose(b"5")
    with pytest.raises(StateMachineFailed, match=r"code version v1 .* fix `restore`") as failure:
        node_with(Broken(), "v2").start()
    assert "reset" not in str(failure.value)
    assert "another state machine" not in str(failure.value)
    with node_with(old(), "v1") as node:
        assert node.propose(b"1") == b"6"
