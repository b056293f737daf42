"""Replicated objects over HTTP and from the shell."""

import asyncio
import json
import logging
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Annotated

import msgspec
import pytest

import replog
from replog.cli import main
from replog.net.certificates import Certificates
from replog.net.dial import fetch
from replog.replica.sessions.table import Limits, Sessions
from replog.security.identity import ClientRole
from replog.testing import virtual_time
from replog.testing.shell.cluster import PORT
from replog.types import Numbers
from tests.integration.objects.single_node import alone_in
from tests.machinery.mutants.planting import Edit, edited
from tests.support.certificates import Authority
from tests.unit.objects.releases import Fleet, NewSale, release_1, release_2


class Overdrawn(Exception):
    def __init__(self, missing):
        super().__init__(f"{missing} are missing")
        self.missing = missing


class Account(replog.Replicated):
    def __init__(self) -> None:
        self.total = 0
        self.notes: dict[int, str] = {}

    @replog.command
    def add(self, amount: Annotated[int, msgspec.Meta(le=1000)], /, *, note: str = "") -> int:
        """Pay in."""
        self.total += amount
        self.notes[self.total] = note
        if self.total < 0:
            raise Overdrawn(-self.total)
        return self.total

    @replog.command
    def fail(self, kind: str) -> None:
        raise {"value": ValueError, "bug": TypeError, "timeout": TimeoutError}[kind]("no")

    @replog.query
    def balance(self) -> int:
        return self.total

    @replog.query
    def note(self, total: int) -> str:
        return self.notes[total]


async def ask(node, path, body=None, *, method="POST", tls=None, **headers):
    data = body if isinstance(body, bytes) else json.dumps(body).encode() if body is not None else b""
    fields = [(name.replace("key", "Idempotency-Key"), value) for name, value in headers.items()]
    address = node if ":" in node else f"{node}:{PORT}"
    status, answer = await fetch(address, tls, method, f"/v1/objects{path}", fields, data, 60)
    content = json.loads(answer)
    return status, content.get("error", content.get("result", content))


@virtual_time
async def test_every_node_lists_calls_and_dumps():
    async with Fleet(Account) as fleet:
        for total, node in enumerate(fleet.names, 1):
            assert await ask(node, "/Account/add", {"amount": 1, "note": node}) == (200, total)
        for node in fleet.names:
            assert await ask(node, "/Account/balance") == (200, 3)
            assert (await ask(node, "/Account:dump"))[1]["state"] == {
                "total": 3,
                "notes": {"1": "n1", "2": "n2", "3": "n3"},
            }
        _, listing = await ask("n1", "", method="GET")
        assert list(listing["objects"]) == ["Account"]
        add = listing["objects"]["Account"]["methods"]["add"]
        assert (add["kind"], add["result"], add["doc"]) == ("command", "int", "Pay in.")
        assert add["parameters"][1] == {"name": "note", "type": "str", "default": ""}
        large = "x" * 600_000
        await ask("n1", "/Account/add", {"amount": 1, "note": large})
        assert await ask("n2", "/Account/note", {"total": 4}) == (200, large)


@virtual_time
async def test_a_wrong_request_names_its_cause_and_appends_nothing():
    async with Fleet(Account, count=1) as fleet:
        await ask("n1", "/Account/add", {"amount": 1})
        await fleet.advance(1)
        last = fleet.nodes["n1"].status().last_index
        for query, body, argument in [
            ("", {"amount": "1"}, "amount"),
            ("", {"amount": 1001}, "amount"),
            ("", {"amount": -(2**70)}, "amount"),
            ("", {}, "amount"),
            ("", {"amount": 1, "noet": ""}, "noet"),
            ("", [1], "body"),
            ("", b"{amount: 1}", "body"),
            ("", b"\xff", "body"),
            ("?amount=1", {"amount": 1}, "amount"),
            ("?timeout=soon", {"amount": 1}, "timeout"),
        ]:
            status, error = await ask("n1", f"/Account/add{query}", body)
            assert (status, error["type"], error["argument"]) == (400, "WrongArgument", argument)
        for path in ("/Acount/add", "/Account/ad", "/Account/__init__", "/Account", "/replog_locks:dump"):
            assert (await ask("n1", path))[0] == 404
        for path in ("/Account/add", "/Account/balance", "/Account:dump"):
            assert (await ask("n1", path, {"amount": 1}, method="GET"))[0] == 405
            assert (await ask("n1", path, {"amount": 1}, origin="https://example.com"))[0] == 403
        assert (await ask("n1", "/Account/add", {"amount": 1}, key="k" * 256))[1]["argument"] == "Idempotency-Key"
        assert fleet.nodes["n1"].status().last_index == last


@virtual_time
async def test_an_exception_of_the_method_has_a_status_and_its_attributes():
    async with Fleet(Account) as fleet:
        for node in fleet.names:
            assert await ask(node, "/Account/add", {"amount": -5}) == (
                409,
                {
                    "type": "Overdrawn",
                    "message": "5 are missing",
                    "source": "application",
                    "attributes": {"missing": 5},
                },
            )
            for kind, status in [("value", 422), ("other", 404), ("bug", 500), ("timeout", 409)]:
                assert (await ask(node, "/Account/fail", {"kind": kind}))[0] == status
            status, error = await ask(node, "/Account/note", {"total": 1})
            assert (status, error["type"], error["source"]) == (404, "KeyError", "application")


async def retries_run_once():
    async with Fleet(Account) as fleet:

        async def check():
            for node in fleet.nodes:
                assert await ask(node, "/Account/add", b' {"note":"", "amount":1}', key='"k"') == (200, 1)
                for amount in range(2, 6):  # their numbers are above and below the first one's
                    status, error = await ask(node, "/Account/add", {"amount": amount}, key="k")
                    assert status == 422, "the key was accepted for another call"
                    assert error["type"] == "IdempotencyKeyReused"
                assert (await ask(node, "/Account/add", {"amount": -9}, key="failed"))[1]["message"] == "8 are missing"

        first = (ask(node, "/Account/add", {"amount": 1, "note": ""}, key="k") for node in fleet.names)
        assert await asyncio.gather(*first) == [(200, 1)] * 3
        await check()
        assert await ask("n1", "/Account/add", {"amount": 10}, key="other") == (200, 11)
        fleet.kill(await fleet.leader())
        await check()
        await fleet.nodes[await fleet.leader()].take_snapshot()
        for node in list(fleet.nodes):
            fleet.kill(node, power=True)
        await fleet.start()
        await check()
        assert (await fleet.state())["Account"]["total"] == 11


@pytest.mark.long
@virtual_time
async def test_a_key_makes_a_retry_safe_at_any_node_and_after_restarts():
    await retries_run_once()


@virtual_time
async def test_a_table_that_ignores_the_fingerprint_is_noticed():
    mutant = Edit("replog.replica.sessions.table", "Sessions.first_result", "key.number != number", "False")
    with edited(mutant), pytest.raises(AssertionError, match="accepted for another call"):
        await retries_run_once()


@pytest.mark.long
@virtual_time
async def test_a_key_is_forgotten_with_its_session(monkeypatch):
    monkeypatch.setattr(Sessions.__init__, "__defaults__", (Limits(idle_ms=4_000),))
    async with Fleet(Account, count=2) as fleet:
        (follower,) = {*fleet.names} - {await fleet.leader()}
        assert await ask(follower, "/Account/add", {"amount": 1}, key="k") == (200, 1)
        await fleet.advance(3)
        assert await ask(follower, "/Account/add", {"amount": 1}, key="k") == (200, 1)
        await fleet.advance(2)
        assert await ask(follower, "/Account/add", {"amount": 1}, key="k") == (200, 2)


@pytest.mark.long
@virtual_time
async def test_calls_and_keys_work_through_a_rolling_deployment():
    async with Fleet(release_1) as fleet:
        sale = {"sale": {"item": "tea", "colour": "green"}}
        assert await ask("n1", "/Store/sell", sale, key="sale") == (200, 1)
        for upgraded in fleet.names:
            await fleet.deploy(release_2, upgraded)
            for node in fleet.names:
                assert await ask(node, "/Store/sell", sale, key="sale") == (200, 1)
                assert await ask(node, "/Store/put", {"name": node, "price": 2}, key=upgraded + node) == (200, None)
                assert await ask(node, "/Store/put", {"name": "tea", "price": 3}) == (200, None)
                assert await ask(node, "/Store/price", {"name": "tea"}) == (200, 3)
            status, _ = await ask("n1", "/Shop/withdraw", {"product": "tea"}, key="new command")
            assert status == (200 if upgraded == "n3" else 503)
        shop = (await fleet.state())["Shop"]
        assert (shop["sales"], sorted(shop["catalog"])) == ([NewSale("tea", "green")], ["n1", "n2", "n3"])


@pytest.mark.long
@virtual_time
async def test_without_a_quorum_or_room_a_call_says_whether_it_may_have_run():
    async with Fleet(Account) as fleet:
        leader = await fleet.leader()
        await ask(leader, "/Account/add", {"amount": 1}, key="first")
        shared = fleet.nodes[leader]._endpoints._client_service.shared
        for quota, path in ((shared.proposals, "/Account/add"), (shared.reads, "/Account/balance")):
            assert quota.used == 0
            quota.add("another client", quota.limit)
            assert (await ask(leader, path))[0] == 429
            quota.add("another client", -quota.limit)
        others = [name for name in fleet.names if name != leader]
        for name in others:
            fleet.kill(name)
        assert (await ask(leader, "/Account/add?timeout=2", {"amount": 1}, key="k"))[0] == 504
        assert (await ask(leader, "/Account/balance?timeout=2"))[0] == 503
        assert await ask(leader, "/Account/balance?consistency=stale") == (200, 1)
        assert await ask(leader, "/Account/balance?consistency=linearizable&consistency=stale") == (200, 1)
        await fleet.start(*others)
        assert await ask(others[0], "/Account/add", {"amount": 1}, key="k") == (200, 2)


@pytest.mark.parametrize("is_leader", [True, False])
@virtual_time
async def test_a_stopping_node_finishes_a_call_or_refuses_it_unapplied(is_leader):
    async with Fleet(Account) as fleet:
        leader, statuses = await fleet.leader(), []
        node = next(name for name in fleet.names if (name == leader) == is_leader)
        await fleet.advance(1)

        async def call(number):
            with suppress(OSError, replog.ReplogError):  # the node accepts no more connections
                while True:
                    key = {"key": f"{number} {len(statuses)}"} if number % 2 else {}
                    statuses.append((await ask(node, "/Account/add", {"amount": 1}, **key))[0])

        callers = asyncio.gather(*map(call, range(8)))
        await fleet.advance(0.02)
        await fleet.stop(node)
        await callers

        assert {*statuses} - {503} == {200}
        assert await ask(await fleet.leader(), "/Account/balance") == (200, statuses.count(200))


@virtual_time
async def test_an_unknown_outcome_has_its_documented_type():
    async def refuse():
        raise replog.NodeStopped("the node is stopping")

    async with Fleet(Account) as fleet:
        leader = await fleet.leader()
        await ask(leader, "/Account/add", {"amount": 1})
        fleet.nodes[leader]._group.writes.forwarder = refuse
        for name in {*fleet.names} - {leader}:
            fleet.silence(name, leader)

        status, error = await ask(leader, "/Account/add", {"amount": 1})

        assert (status, error["type"]) == (504, "OutcomeUnknown")


@pytest.mark.long
async def test_roles_and_the_command_line_with_tls(tmp_path, capsys, caplog):
    caplog.set_level(logging.INFO, "replog.audit")
    authority = Authority(tmp_path)
    cluster, config = alone_in(tmp_path / "n1")
    directories = {role: str(Path(authority.client(role.value, role).certificate).parent) for role in ClientRole}
    config = replace(config, certificates=str(Path(authority.node("n1").certificate).parent))
    address = config.bind_address

    async def run(role, *words):
        arguments = ["objects", *words, "-e", address, "--certificates", directories.get(role, "")]
        code = await asyncio.to_thread(main.run, arguments)
        return code, "".join(capsys.readouterr())

    _, reader, writer, admin = ClientRole
    async with replog.Node(cluster, config, Account()):
        add = ("call", "Account.add", '{"amount": 2}', "--idempotency-key", "k")
        assert await run(writer, *add) == await run(writer, *add) == (0, "2\n")
        assert await run(admin, *add) == (0, "4\n"), "each user has their own keys"
        assert await run(reader, "call", "Account.balance") == (0, "4\n")
        assert "query    Account.note(total: int) -> str\n" in (await run(reader, "list"))[1]
        assert json.loads((await run(admin, "dump", "Account"))[1])["total"] == 4
        for role, words, code, text in [
            (reader, add, 2, "needs the role writer"),
            (writer, ("dump", "Account"), 2, "needs the role admin"),
            (None, ("list",), 1, "requires a client certificate"),
            (writer, ("call", "Account.add", '{"amount": "x"}'), 2, 'amount: expected int, got "x"'),
            (writer, ("call", "Account.add", '{"amount": -5}'), 1, "Overdrawn: 1 are missing"),
            (writer, ("call", "add"), 2, "expected OBJECT.METHOD"),
        ]:
            found, output = await run(role, *words)
            assert (found, text in output) == (code, True), output
        tls = Certificates(authority.client("writer", writer), listens=False)
        assert (await ask(address, "/Account/add", {"amount": 1}, tls=tls, origin="null"))[0] == 403
        async with replog.ReplogClient([address], tls=directories[writer]) as client:
            with pytest.raises(replog.errors.PermissionDenied, match="reserved for idempotency keys"):
                await client.propose_again([b"x"], Numbers(2**63, 2**60, opens=True))
    records = [json.loads(each.getMessage()) for each in caplog.records if each.name == "replog.audit"]
    assert [(each["user"], each["action"]) for each in records if each["kind"] == "admin"] == [
        ("admin", "/v1/objects/Account:dump")
    ]
