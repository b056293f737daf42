"""`grpcurl` without proto files, against a node with mTLS."""

from __future__ import annotations

import json
import shutil
import subprocess

import pytest

from replog.security.authority import Authority
from replog.security.identity import ClientRole

pytestmark = [pytest.mark.long, pytest.mark.skipif(not shutil.which("grpcurl"), reason="grpcurl is not installed")]


async def test_grpcurl_lists_describes_and_calls_with_the_role_of_its_certificate(make_cluster, tmp_path):
    cluster = make_cluster(count=1, secure=True)
    cluster.start_all()
    await cluster.wait_serving()
    await cluster.disconnect()
    admin, reader = f"{cluster.directory}/certificates/client", str(tmp_path / "reader")
    Authority.open(f"{cluster.directory}/certificates/authority").certify_client(reader, "viewer", ClientRole.READER)

    def grpcurl(user, *words, data=None):
        options = ["-cacert", f"{admin}/ca.crt", "-max-time", "60"]
        options += ["-cert", f"{user}/tls.crt", "-key", f"{user}/tls.key"] if user else []
        options += ["-d", json.dumps(data)] if data else []
        command = ["grpcurl", *options, *cluster.addresses, *words]
        done = subprocess.run(command, capture_output=True, text=True, timeout=90)
        return done.stdout + done.stderr

    services = set(grpcurl(reader, "list").split())
    assert {"etcdserverpb.KV", "v3lockpb.Lock", "replog.admin.v1.Admin", "grpc.health.v1.Health"} <= services
    described = grpcurl(reader, "describe")
    assert "rpc Watch ( stream .replog.etcd.WatchRequest ) returns ( stream .replog.etcd.WatchResponse )" in described
    assert "rpc Compact ( .replog.etcd.CompactionRequest ) returns ( .replog.etcd.CompactionResponse )" in described

    put = {"key": "aw==", "value": "dg=="}
    assert "PermissionDenied" in grpcurl(reader, "etcdserverpb.KV/Put", data=put)
    assert json.loads(grpcurl(admin, "etcdserverpb.KV/Put", data=put))["header"]["revision"] == "2"
    assert json.loads(grpcurl(reader, "etcdserverpb.KV/Range", data={"key": "aw=="}))["kvs"][0]["value"] == "dg=="
    assert json.loads(grpcurl(reader, "grpc.health.v1.Health/Check")) == {"status": "SERVING"}
    assert "not found" in grpcurl(reader, "describe", "replog.raft.v1.Hello")

    refusal = grpcurl(None, "list")
    assert "Unauthenticated" in refusal
    assert "etcdserverpb" not in refusal
