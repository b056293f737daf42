"""A transaction that cannot write is a read, in the native API too."""

from __future__ import annotations

import pytest

from replog import ReplogClient
from replog.errors import CommandFailed, PermissionDenied, QueryFailed
from replog.kv.client import KeyValueClient
from replog.kv.commands import Compare, Delete, Field, Put, Range, Relation, Transaction, encode_command
from replog.security.identity import ClientRole
from tests.integration.etcd.etcd_caller import etcd_nodes
from tests.support.certificates import Authority

HAS_VALUE = [Compare(b"k", Relation.EQUAL, Field.VALUE, b"v")]


async def test_a_reader_may_run_a_transaction_unless_a_branch_writes(tmp_path):
    authority = Authority(tmp_path)
    async with (
        etcd_nodes(authority=authority) as (cluster, caller),
        ReplogClient([cluster.nodes["n1"].bound_address], tls=authority.client("eve", ClientRole.READER)) as client,
    ):
        await caller(0).api.execute(Put(b"k", b"v"))
        store = KeyValueClient(client)

        answer = await store.transaction(HAS_VALUE, [Range(key=b"k"), Transaction([], [])])
        assert (answer.revision, answer.result.succeeded) == (2, True)
        assert answer.result.results[0].items[0].value == b"v"
        with pytest.raises(CommandFailed, match="RevisionInFuture"):
            await store.transaction([], [Range(key=b"k", revision=9)])

        for write in (Put(b"k", b""), Transaction([], [], [Delete(b"k")])):
            with pytest.raises(PermissionDenied, match="needs the role writer"):
                await store.transaction(HAS_VALUE, [], [write])
            with pytest.raises(QueryFailed, match="not a query"):
                await client.query(encode_command(Transaction([], [write])))
        assert caller(0).api.store.revision == 2


async def test_the_answer_may_be_as_large_as_that_of_a_command():
    async with (
        etcd_nodes() as (cluster, _),
        KeyValueClient(ReplogClient([cluster.nodes["n1"].bound_address], tls="")) as store,
    ):
        await store.put(b"k", bytes(1_000_000))

        answer = await store.transaction([], [Range(key=b"k")] * 16)

        assert [len(found.items[0].value) for found in answer.result.results] == [1_000_000] * 16
