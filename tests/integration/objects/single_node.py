"""A real node without peers."""

import socket

import replog


def alone_in(directory):
    """The configuration of a single node on a free port."""
    with socket.create_server(("127.0.0.1", 0)) as probe:
        address = f"127.0.0.1:{probe.getsockname()[1]}"
    config = replog.NodeConfig(node_id="n1", data_dir=str(directory), bind_address=address, insecure=True)
    return replog.ClusterConfig(initial_members={"n1": address}), config
