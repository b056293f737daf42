"""`replog kv scan` lists all keys, or says that it has not."""

import asyncio

import pytest

from replog import ReplogClient
from replog.cli import main
from replog.kv import KeyValueClient
from tests.integration.etcd.stores import replog_store


@pytest.mark.parametrize(
    ("options", "count", "is_cut"), [([], 1001, False), (["--limit=1001"], 1001, False), (["--limit=2"], 2, True)]
)
async def test_a_scan_ends_early_only_on_request_and_says_so(options, count, is_cut, capsys):
    async with replog_store() as store, KeyValueClient(ReplogClient([store.address], tls="")) as client:
        await client.put_many([(b"%d" % number, b"") for number in range(1001)])
        assert await asyncio.to_thread(main.run, ["kv", "scan", "-e", store.address, "--certificates=", *options]) == 0
    out, err = capsys.readouterr()
    assert (len(out.splitlines()), "more keys follow" in err) == (count, is_cut)
