"""The worker loop in docs/locks.md survives a job that raises."""

import asyncio
import logging
import re
import textwrap

import replog
from replog.objects import Queue
from tests import ROOT
from tests.integration.cluster_of_nodes import nodes, until


async def test_the_loop_continues_after_a_failed_job_and_ends_with_its_node():
    page = (ROOT / "docs" / "locks.md").read_text(encoding="utf-8")
    loop = re.search(r"^while True:\n(?: .*\n)*?.*node\.job\(.*\n(?: .*\n)*", page, re.MULTILINE)[0]
    mails, sent = Queue[str](), []

    async def send(mail):
        if mail == "bad":
            raise ValueError(mail)
        sent.append(mail)

    async with nodes(1, make_machine=lambda: mails) as cluster:
        node = cluster.nodes["n1"]
        names = {"node": node, "mails": mails, "send": send, "replog": replog, "logging": logging}
        exec("async def work():\n" + textwrap.indent(loop, "    "), names)
        await node.call(mails.put_all, ["bad", "good"])
        worker = asyncio.create_task(names["work"]())
        await until(lambda: sent or worker.done())

    await worker
    assert sent == ["good"]
