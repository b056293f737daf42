"""Run these with `pytest` in this directory."""

import json

from api import encode
from store import Store

from replog.testing import check_state_machine, cluster


def test_the_store_follows_the_rules() -> None:
    commands = [encode("put", "a", "1", 0), encode("put", "b", "2", 500), encode("delete", "a"), encode("limit", 1)]
    commands += [encode("put", "c", "3", 0), encode("put", "long" * 200, "4", 0)]  # both are refused
    commands += [encode("add", "b", 5), encode("expire", "b", 900), encode("expire", "a", 1), encode("expire", "b", 0)]
    check_state_machine(Store, commands, queries=[encode("get", "a"), encode("get", "b"), encode("changes", 0)])


def test_a_key_expires_under_a_new_leader() -> None:
    with cluster(Store) as nodes:
        nodes.propose(encode("put", "session", "ann", 60_000))
        nodes.kill(nodes.leader())
        assert json.loads(nodes.query(encode("get", "session")))["value"] == "ann"

        nodes.advance(61)
        assert json.loads(nodes.query(encode("changes", 1))) == [{"revision": 2, "key": "session", "value": None}]


def test_only_an_admin_sets_the_limit() -> None:
    with cluster(Store) as nodes:
        assert nodes.http("PUT", "/v1/store/keys/a", b"1", role="writer")[0] == 200
        assert nodes.http("POST", "/v1/store/limit?keys=1", role="writer")[0] == 403
        assert b'"key":"a"' in nodes.http("GET", "/v1/store/watch?after=0", role="reader")[1]
