"""No command, flag, setting, variable, metric or route disappears unannounced."""

import sys

import replog
from replog.cli import kv
from replog.kv.etcd import pages
from replog.node import endpoints
from replog.node.metrics import collector
from replog.server import config_file
from tests.compat import surface


def test_the_list_and_the_code_have_the_same_names():
    listed, found = surface.listed(), surface.collect()

    assert sorted(listed - found) == [], "these were released: restore them, or announce them in breaks.py"
    assert sorted(found - listed) == [], "these are new: run `python -m tests.compat.surface`"


def test_no_new_export_shadows_a_standard_module():
    """A star import of such a name would replace the module in a program that worked before."""
    exports = [line.removeprefix("python ") for line in surface.collect() if line.startswith("python ")]

    shadowing = {path for path in exports if path.rpartition(".")[2] in sys.stdlib_module_names}

    assert shadowing == {"replog.random", "replog.wal.inspect"}, "only these two were released: rename the others"


def test_a_removal_of_each_kind_is_noticed(monkeypatch):
    def put(key: str, value: str):
        """Without its options."""

    monkeypatch.setattr(next(each for each in kv.app.registered_commands if each.callback is kv.put), "callback", put)
    monkeypatch.setattr(
        kv.app, "registered_commands", [c for c in kv.app.registered_commands if c.callback is not kv.cas]
    )
    monkeypatch.delitem(config_file._SECTIONS, "etcd")
    monkeypatch.setattr(collector, "METRICS", [row for row in collector.METRICS if row.name != "replog_term"])
    monkeypatch.setattr(pages, "_PREFIXES", ("/v3/",))
    monkeypatch.setattr(endpoints, "CHECK", "/renamed.Health/Check")

    assert surface.listed() - surface.collect() >= {
        "command replog kv cas",
        "flag replog kv put --lease",
        "variable REPLOG_ENDPOINTS of replog kv put",
        "setting etcd.quota_bytes",
        "variable REPLOG_QUOTA_BYTES",
        "metric replog_term gauge",
        "http /v3beta/kv/put",
        "grpc /grpc.health.v1.Health/Check",
    }


def test_a_change_between_sync_and_async_is_noticed(monkeypatch):
    monkeypatch.setattr(replog.kv.EtcdApi, "check_memory", replog.Node.propose)
    monkeypatch.setattr(replog.ReplogClient, "propose", replog.Node.status)

    missing = surface.listed() - set(surface.exports())

    assert missing >= {"def replog.kv.EtcdApi.check_memory", "async def replog.ReplogClient.propose"}
