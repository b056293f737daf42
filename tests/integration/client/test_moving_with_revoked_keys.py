"""`replog etcd import` and `export` judge each connection to a node where keys are revoked."""

from __future__ import annotations

from pathlib import Path

import pytest

from replog.cli.etcd import _replog
from replog.cli.options import Where
from replog.net.certificates import Certificates
from replog.rpc.etcd import api_pb2 as pb
from tests.integration.etcd.etcd_caller import etcd_nodes
from tests.support.certificates import Authority, revoke
from tests.unit.net.served_site import serving


async def test_a_thief_is_named_and_passed_over(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("replog.kv.mirror.etcd_client._PAUSE_SECONDS", 0)
    authority, value = Authority(tmp_path), bytes(1_000_000)
    files, stolen = authority.client("anna"), authority.node("n2")
    revoke(stolen, known_to=files)
    async with (
        serving(Certificates(stolen)) as thief,
        etcd_nodes(authority=authority) as (cluster, _),
        _replog(Where([thief.address, cluster.nodes["n1"].bound_address], tls=files), "") as client,
    ):
        await client.call("KV/Put", pb.PutRequest(key=b"k", value=value), pb.PutResponse)
        await client.send_all("Lease/LeaseKeepAlive", [pb.LeaseKeepAliveRequest(ID=1)])
        found = await client.call("KV/Range", pb.RangeRequest(key=b"k"), pb.RangeResponse)

        assert found.kvs[0].value == value
        assert f"{thief.address}: peer certificate was revoked" in capsys.readouterr().err
