"""A retry may reach another release, so the session of a key is part of format 14."""

import io

import pytest

from replog.net.http1 import HttpRequest
from replog.node.http_api.idempotency import numbers_for
from replog.objects.encoding.json_values import canonical, parse
from replog.replica.sessions.table import read_sessions
from replog.security.callers import Principal
from replog.security.identity import ClientRole, Subject
from replog.service import HttpError
from replog.storage.opening import claim_copy
from replog.testing import virtual_time
from tests.compat.format_1 import load
from tests.data.compat.generate_keyed_calls import FIXTURE, call, single_node


def test_the_session_and_number_of_a_key_are_frozen():
    anna = Principal(Subject("client", "anna", ClientRole.WRITER, "01"))
    request = HttpRequest(method="POST", path="/", headers={"idempotency-key": "order-17"}, caller=anna)
    content = canonical(parse('{"b": [1.50, "\\u00e9"], "a": null}'))

    assert content == '{"a":null,"b":[1.50,"é"]}'.encode()
    assert numbers_for(request, content)[:2] == (15776083552333272275, 1934617926015582632)


@virtual_time
async def test_the_keys_in_a_snapshot_and_a_log_of_format_14_keep_their_results():
    cluster = single_node()
    load(cluster.disks["n1"], FIXTURE / "n1")
    claim_copy(cluster.disks["n1"], "data")

    async with cluster:
        node = cluster.nodes[await cluster.leader()]
        for key, result in (("in the snapshot", b"1"), ("in the log", b"2"), ("new", b"3")):
            assert await call(node, key) == result
            with pytest.raises(HttpError):
                await call(node, key, "another")


def test_the_table_of_format_17_has_its_keys_after_the_sessions():
    frozen = bytes.fromhex(
        "52534553 0200 0000 0700000000000000 0000000000000000 0000000000000000 0000000000000000 00000000"
        "01000000 0100000000000080 1f000000 0700000000000000 0500000000000000 0200000000000010 00 02000000 6f6b"
    )

    sessions = read_sessions(io.BytesIO(frozen), 0)

    assert sessions.keys.get(2**63 + 1) == (7, 5, 2**60 + 2, b"ok")
    sessions.freeze()._replace(sessions={}).write(written := io.BytesIO())
    assert written.getvalue() == frozen
