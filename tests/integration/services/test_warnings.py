"""Trouble that a node knows of is in its status and its metrics until it is over."""

import asyncio
from dataclasses import replace
from pathlib import Path

import pytest

from replog.client import AdminClient
from replog.client.cluster_report import report_of
from replog.errors import ConfigError
from replog.kv.etcd.options import EtcdOptions
from replog.security.audit import AuditLog
from replog.security.callers import TRUSTED
from replog.server import reload
from replog.server.audit_file import audit_to
from replog.server.config_file import Configuration, ProcessConfig
from tests.integration.cluster_of_nodes import nodes
from tests.support.certificates import Authority, revoke


async def until_warned(node, *kinds):
    async with asyncio.timeout(60):
        while set(node.status().warnings) != set(kinds):
            await asyncio.sleep(0.05)
    for kind in kinds:
        assert node.registry.get_sample_value("replog_warnings", {"kind": kind}) == 1
    return " ".join(node.status().warnings.values())


@pytest.mark.long
async def test_certificates_that_expire_or_cannot_be_loaded(tmp_path, caplog):
    authority = Authority(tmp_path)
    async with nodes(1, authority=authority) as cluster:
        node = cluster.nodes["n1"]
        own = node.config.certificate_files

        async def status(files):
            async with AdminClient(node.bound_address, tls=files) as admin:
                return await admin.status()

        await status(authority.client("billing", days=0.01))
        await status(shipping := authority.client("shipping", days=0.01))
        text = await until_warned(node, "client_certificate_expiring")
        assert "client billing" in text
        assert "client billing" in caplog.text
        report = report_of({node.bound_address: await status(authority.client("anna"))})
        assert any("client billing" in note for note in report.notes)

        await status(authority.client("billing"))
        revoke(shipping, known_to=own)
        await until_warned(node)

        good = Path(own.key).read_bytes()
        Path(own.key).write_bytes(Path(shipping.key).read_bytes())
        assert "old ones stay in use" in await until_warned(node, "certificate_reload_failed")
        Path(own.key).write_bytes(good)
        await until_warned(node)


async def test_a_failed_reload_and_a_failing_audit_log(tmp_path, monkeypatch):
    monkeypatch.setattr(reload, "configure_log", lambda _: None)
    async with nodes(1) as cluster:
        node, hangup = cluster.nodes["n1"], asyncio.Event()
        running = Configuration(cluster=node.cluster, node=node.config, process=ProcessConfig(), etcd=EtcdOptions())
        files = [None, replace(running, node=replace(node.config, data_dir="elsewhere")), running]

        def load():
            if (found := files.pop(0)) is None:
                raise ConfigError("log_level", "loud", "a level")
            return found

        task = asyncio.create_task(reload.Reloader(node, running, load).run(hangup))
        for kinds, text in [(["config_reload_failed"], "loud"), (["restart_needed"], "node.data_dir"), ([], "")]:
            hangup.set()
            assert text in await until_warned(node, *kinds)
        task.cancel()

        with audit_to(str(tmp_path / "missing" / "audit.log")):
            AuditLog("n1").session("", TRUSTED)
            await until_warned(node, "audit_log_failing")
            (tmp_path / "missing").mkdir()
            AuditLog("n1").session("", TRUSTED)
            await until_warned(node)
