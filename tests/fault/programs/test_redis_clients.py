"""Redis's own clients use `examples/lmdb_store` over TLS, also while its nodes fail and change."""

import os
import re
import shutil
import socket
import sys
from asyncio import to_thread
from contextlib import closing
from importlib.util import find_spec
from pathlib import Path

import pytest

from cluster.bench import beside_redis
from replog.server.local import LocalCluster, NodeNotStarted
from replog.server.local_ports import assign_service_ports
from tests import ROOT
from tests.docs.guides.test_services import python, shell, up, wait_until
from tests.docs.test_doc_samples import samples
from tests.support.redis_writers import client, writing

pytestmark = [
    pytest.mark.long,
    pytest.mark.slow,
    pytest.mark.skipif(not (shutil.which("redis-cli") and find_spec("redis")), reason="needs redis-cli and redis-py"),
]
ADMIN = "data/certificates/client"
TLS = f"--tls --cacert {ADMIN}/ca.crt --cert {ADMIN}/tls.crt --key {ADMIN}/tls.key"


@pytest.fixture(autouse=True)
def project(tmp_path, monkeypatch):
    monkeypatch.chdir(shutil.copytree(ROOT / "examples/lmdb_store", tmp_path / "project"))
    monkeypatch.setenv("PATH", str(Path(sys.executable).parent), prepend=os.pathsep)


def test_each_client_works_as_the_guide_shows(monkeypatch):
    from redis.exceptions import NoPermissionError, RedisError, ResponseError

    monkeypatch.setenv("REPLOG_APP_REQUEST_BYTES_MAX", "1KiB")
    page = "docs/state-machines.md"
    (program,) = [each for each in samples(page, "py") if each.startswith("import redis")]
    (calls,) = [each for each in samples(page, "sh") if "redis-cli" in each]

    with up("replog up store:Store") as (_, printed):
        ports = re.findall(r"n\d at 127\.0\.0\.1:(\d+)", printed)

        def local(text):
            return re.sub(r"\b800(\d)\b", lambda found: ports[int(found[1]) - 1], text).replace(".replog/client", ADMIN)

        assert shell(local(calls)).split() == ["OK", "ann", "1"]
        assert python(local(program)) == "[True, 11, b'11']\n"
        measured = shell(f"redis-benchmark -p {ports[0]} {TLS} -t set,get,incr -n 320 -c 4 -P 16 --csv")
        assert re.findall(r'(?m)^"([A-Z]+)"', measured) == ["SET", "GET", "INCR"]
        Path("load").write_bytes(b"*2\r\n$4\r\nINCR\r\n$6\r\nloaded\r\n" * 50)
        assert "errors: 0, replies: 50" in shell(f"redis-cli -p {ports[0]} {TLS} --pipe < load")

        with closing(client(ports[1], ADMIN)) as redis:
            assert int(redis.get("counter:__rand_int__")) >= 320
            assert [redis.ping(), redis.set("é", "a\r\nb"), redis.get("é")] == [True, True, b"a\r\nb"]
            assert [redis.delete("é"), redis.delete("é"), redis.get("é"), redis.expire("é", 1)] == [1, 0, None, False]
            assert [redis.decr("n", 3), redis.expire("n", 0), redis.incr("n")] == [-3, True, 1]
            for refused in (["INCR", "session"], ["SET", "a", b"\xff"], ["SET", "a", "b", "NX"], ["FLUSHALL"]):
                with pytest.raises(ResponseError):
                    redis.execute_command(*refused)
            with pytest.raises(RedisError):
                redis.pipeline().set("a", "in a transaction").execute()
            with pytest.raises(ResponseError, match="at most 1020"):
                redis.set("a", "x" * 1100)
            redis.connection_pool.disconnect()  # the node closes a connection after such an error
            assert redis.get("a") is None
            redis.pipeline(transaction=False).set("a", 1).pexpire("a", 200).incr("a").set("b", 1, px=200).execute()
        wait_until(" && ".join(f'[ "$(redis-cli -p {ports[2]} {TLS} GET {key})" = "" ]' for key in "ab"))

        shell("replog cert client rita --role reader")
        with closing(client(ports[0], "data/certificates/rita")) as redis:
            assert redis.get("n") == b"1"
            with pytest.raises(NoPermissionError):
                redis.incr("n")
        assert "PONG" not in shell(f"redis-cli -p {ports[0]} --tls --cacert {ADMIN}/ca.crt PING || true")


async def test_no_acknowledged_write_is_lost_or_reordered_in_a_kill_and_a_rolling_deployment():
    with LocalCluster.create("data", secure=True, process={"app": "store:Store"}) as cluster:
        assign_service_ports(nodes := [*cluster.nodes.values()], nodes, is_beside=False)
        cluster.start_all()
        await cluster.wait_serving()
        ports = [each.rpartition(":")[2] for each in cluster.service_addresses().values()]

        async def start(name):
            cluster.start(name)
            await cluster.wait_serving(name)
            await to_thread(wait_until, f"curl --noproxy '*' --fail http://{cluster.node(name).address}/readyz")

        with writing(ports, ADMIN) as advance:
            cluster.kill(leader := await cluster.wait_leader())
            advance()
            await start(leader)
            Path("store.py").write_text(Path("store.py").read_text().replace("PAGE = 1000", "PAGE = 500"))
            for name in cluster.nodes:
                assert cluster.stop(name) == {name: 0}
                await start(name)
                advance()

            cluster.stop("n1")
            with socket.create_server(("127.0.0.1", int(ports[0]))), pytest.raises(NodeNotStarted, match="is taken"):
                await start("n1")
            await start("n1")
        await cluster.disconnect()


@pytest.mark.skipif(not shutil.which("redis-server"), reason="needs redis-server")
def test_the_benchmark_runs(tmp_path):
    assert beside_redis.table(tmp_path, requests=800, rounds=1).count("| INCR |") == 2
