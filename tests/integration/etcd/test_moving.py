"""Copying a running store to another one: replog's, and a real etcd's where one is installed."""

from __future__ import annotations

import asyncio
import shutil
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

import pytest
from google.protobuf.message import Message

from replog import ReplogClient
from replog.cli import main
from replog.kv.client import KeyValueClient
from replog.kv.commands import Item
from replog.kv.errors import NotACopy
from replog.kv.mirror.copying import Copying, Differs
from replog.kv.mirror.etcd_client import EtcdClient
from replog.kv.mirror.reading import changes, read_leases
from replog.kv.mirror.targets import Adopting, Putting
from replog.kv.mirror.users import copy_users
from replog.net.streams import UNAVAILABLE, Refused
from replog.rpc.channel import channel_options
from replog.rpc.etcd import api_pb2 as pb
from tests.integration.cluster_of_nodes import until
from tests.integration.etcd.etcd_caller import etcd_nodes
from tests.integration.etcd.stores import Store, etcd_store, nobody, replog_store
from tests.support.sweeps import sweep

pytestmark = [pytest.mark.long, pytest.mark.slow]


@pytest.fixture(params=sweep(["replog", "etcd"], always=["replog"]))
async def source(request: pytest.FixtureRequest, tmp_path: Path) -> AsyncIterator[Store]:
    if request.param == "etcd" and shutil.which("etcd") is None:
        pytest.skip("etcd is not installed")
    async with replog_store() if request.param == "replog" else etcd_store(tmp_path) as store:
        yield store


@pytest.fixture
async def target() -> AsyncIterator[Store]:
    async with replog_store() as store:
        yield store


@asynccontextmanager
async def adopting(source: Store, target: Store) -> AsyncIterator[Copying]:
    async with KeyValueClient(ReplogClient([target.address], tls="")) as store:
        yield Copying(source, target, Adopting(store, target), nobody)


async def test_a_copy_has_the_same_keys_revisions_versions_and_leases(source: Store, target: Store) -> None:
    await source.write_at_random(1, 300)

    async with adopting(source, target) as copying:
        copied = await copying.run()

    assert await target.content() == await source.content()
    assert copied.target_revision == copied.revision
    left = await target.call("Lease/LeaseLeases", pb.LeaseLeasesRequest(), pb.LeaseLeasesResponse)
    assert len(left.leases) == copied.leases > 10
    assert await target.put(b"next", b"") == copied.revision + 1


async def test_a_copy_follows_what_is_written_until_it_is_enough(source: Store, target: Store) -> None:
    await source.write_at_random(1, 100)
    enough = asyncio.Event()

    async with adopting(source, target) as copying:
        work = asyncio.create_task(copying.run(enough))
        await asyncio.gather(source.write_at_random(2, 200), source.write_at_random(3, 200))
        enough.set()
        await work

    assert await target.content() == await source.content()


async def test_a_copy_that_was_interrupted_continues(source: Store, target: Store) -> None:
    await source.write_at_random(1, 200)
    async with adopting(source, target) as copying:
        work = asyncio.create_task(copying.run(asyncio.Event()))
        while not (await target.content())[1]:
            await asyncio.sleep(0.01)
        work.cancel()
    await source.write_at_random(2, 200)

    async with adopting(source, target) as copying:
        await copying.run()

    assert await target.content() == await source.content()


async def test_the_way_back_keeps_keys_and_leases(source: Store, target: Store) -> None:
    """Here the target is the one that may be an etcd."""
    await target.write_at_random(1, 300)

    copied = await Copying(target, source, Putting(source), nobody).run()
    with pytest.raises(NotACopy, match="keys already"):
        await Copying(target, source, Putting(source), nobody).run()
    await source.put(b"else", b"")
    await target.write_at_random(2, 50)
    await Copying(target, source, Putting(source, replaces=True), nobody).run()

    assert copied.keys > 20
    kept, there = [
        [(item.key, item.value, item.lease) for item in (await each.content())[1]] for each in (target, source)
    ]
    assert kept == there


async def test_a_cluster_in_use_is_left_alone(target: Store) -> None:
    async with replog_store() as source:
        await source.put(b"theirs", b"")
        await target.put(b"ours", b"")
        before = await target.content()

        async with adopting(source, target) as copying:
            with pytest.raises(NotACopy, match="new cluster"):
                await copying.run()

        assert await target.content() == before


async def test_what_another_client_writes_to_the_target_is_noticed(target: Store) -> None:
    class Disturbed(Putting):
        async def fill(self, reading: Any, leases: Any, tell: Any) -> int:
            written = await super().fill(reading, leases, tell)
            await target.put(b"other", b"")
            return written

    async with replog_store() as source:
        await source.put(b"a", b"")
        with pytest.raises(Differs):
            await Copying(source, target, Disturbed(target), nobody).run()


async def test_all_is_read_again_if_the_source_forgets_its_history_meanwhile(target: Store) -> None:
    class Forgetful(Store):
        pages = 0

        async def call(self, method: str, request: Message, response: Any, **more: Any) -> Any:
            answer = await super().call(method, request, response, **more)
            if method == "KV/Range" and getattr(answer, "more", False):
                self.pages += 1
                if self.pages == 1:
                    revision = await self.put(b"k5", b"new")
                    compact = pb.CompactionRequest(revision=revision)
                    await super().call("KV/Compact", compact, pb.CompactionResponse)
            return answer

    async with replog_store() as source, Forgetful(source.address) as forgetful:
        for number in range(100):
            await source.put(b"k%d" % number, b"")

        async with adopting(forgetful, target) as copying:
            await copying.run()

        assert await target.content() == await source.content()


async def test_users_and_roles_are_copied_without_their_passwords(source: Store, target: Store) -> None:
    permission = pb.Permission(permType=pb.Permission.READ, key=b"a", range_end=b"b")
    for method, request in (
        ("RoleAdd", pb.AuthRoleAddRequest(name="reader")),
        ("RoleGrantPermission", pb.AuthRoleGrantPermissionRequest(name="reader", perm=permission)),
        ("UserAdd", pb.AuthUserAddRequest(name="ann", password="secret")),
        ("UserGrantRole", pb.AuthUserGrantRoleRequest(user="ann", role="reader")),
    ):
        await source.call(f"Auth/{method}", request, pb.AuthResponse)

    for _ in range(2):  # the second time they are there already
        users = await copy_users(source, target, print)

    assert (users.users, users.roles, users.is_enabled) == (["ann"], ["reader"], False)
    ann = await target.call("Auth/UserGet", pb.AuthUserGetRequest(name="ann"), pb.AuthUserGetResponse)
    reader = await target.call("Auth/RoleGet", pb.AuthRoleGetRequest(role="reader"), pb.AuthRoleGetResponse)
    assert (list(ann.roles), list(reader.perm)) == (["reader"], [permission])


async def test_a_second_copy_takes_back_rights_and_names_the_surplus_users(source: Store, target: Store) -> None:
    """Here the target is the one that may be an etcd."""
    kept, secret = pb.Permission(key=b"a"), pb.Permission(key=b"s", range_end=b"t")
    wide, lowered = (pb.Permission(permType=kind, key=b"a", range_end=b"b") for kind in ("READWRITE", "READ"))
    grants = [
        ("RoleGrantPermission", pb.AuthRoleGrantPermissionRequest(name="app", perm=each))
        for each in (lowered, kept, secret, wide)
    ]
    before = [
        *[("RoleAdd", pb.AuthRoleAddRequest(name=role)) for role in ("app", "old")],
        *grants[1:],
        *[("UserAdd", pb.AuthUserAddRequest(name=user, password="p")) for user in ("bob", "gone")],
        *[("UserGrantRole", pb.AuthUserGrantRoleRequest(user="bob", role=role)) for role in ("app", "root")],
    ]
    after = [
        grants[0],
        ("RoleRevokePermission", pb.AuthRoleRevokePermissionRequest(role="app", key=b"s", range_end=b"t")),
        ("UserRevokeRole", pb.AuthUserRevokeRoleRequest(name="bob", role="root")),
        ("UserDelete", pb.AuthUserDeleteRequest(name="gone")),
        ("RoleDelete", pb.AuthRoleDeleteRequest(role="old")),
    ]

    for changes_of_rights in (before, after):
        for method, request in changes_of_rights:
            await target.call(f"Auth/{method}", request, pb.AuthResponse)
        users = await copy_users(target, source, print)

    bob = await source.call("Auth/UserGet", pb.AuthUserGetRequest(name="bob"), pb.AuthUserGetResponse)
    app = await source.call("Auth/RoleGet", pb.AuthRoleGetRequest(role="app"), pb.AuthRoleGetResponse)
    assert (list(bob.roles), sorted(app.perm, key=lambda each: each.range_end)) == (["app"], [kept, lowered])
    assert (users.other_users, users.other_roles) == (["gone"], ["old"])


async def test_a_value_that_is_too_large_is_named_before_anything_is_replaced(source: Store, target: Store) -> None:
    """Here the target is the one that may be an etcd."""
    await source.put(b"precious", b"")
    before = await source.content()
    async with KeyValueClient(ReplogClient([target.address], tls="")) as store:
        await store.put(b"large", bytes(1_800_000))

    with pytest.raises(NotACopy, match=r"key b'large' with 1,800,000 bytes.*max-request-bytes"):
        await Copying(target, source, Putting(source, replaces=True), nobody).run()

    assert await source.content() == before


async def test_a_copy_says_how_much_was_written_behind_it(target: Store) -> None:
    class Late(Putting):
        async def finish(self, leases: Any) -> None:
            await busy.put(b"late", b"")
            await super().finish(leases)

    async with replog_store() as busy:
        copied = await Copying(busy, target, Late(target), nobody).run()

    assert copied.keys_written_since == 1


async def test_no_right_is_copied_with_an_empty_key_which_etcd_refuses(target: Store) -> None:
    """`etcdctl auth enable` makes the role root, which shows such a right."""
    for role in ("root", "reader"):
        await target.call("Auth/RoleAdd", pb.AuthRoleAddRequest(name=role), pb.AuthResponse)
    for end in (b"", b"m"):
        grant = pb.AuthRoleGrantPermissionRequest(name="reader", perm=pb.Permission(range_end=end))
        await target.call("Auth/RoleGrantPermission", grant, pb.AuthResponse)
    etcd = AsyncMock()

    await copy_users(target, etcd, print)

    granted = [call.args[1] for call in etcd.call.await_args_list if call.args[0] == "Auth/RoleGrantPermission"]
    assert [(each.name, each.perm.key, each.perm.range_end) for each in granted] == [("reader", b"\0", b"m")]


async def test_copied_users_log_in_when_they_have_new_passwords(source: Store, target: Store) -> None:
    """Here the target is the one that may be an etcd."""
    root = pb.AuthUserGrantRoleRequest(user="root", role="root")
    for user in ("root", "ann"):
        await target.call("Auth/UserAdd", pb.AuthUserAddRequest(name=user, password="old"), pb.AuthResponse)
    await target.call("Auth/UserGrantRole", root, pb.AuthResponse)

    await copy_users(target, source, print)
    await source.check_logins()


@pytest.mark.parametrize("command", ["import", "export"])
async def test_a_copy_enables_authentication_as_at_its_source(command: str, source: Store, target: Store) -> None:
    """`source` is the one that may be an etcd, so an export goes to it."""
    origin, copy = (source, target) if command == "import" else (target, source)
    await origin.put(b"secret", b"1")
    await origin.protect()
    etcd, login = ("--from", "--user") if command == "import" else ("--to", "--replog-user")
    words = ["etcd", command, etcd, f"http://{source.address}", "-e", target.address, "--certificates", "", login]

    assert await asyncio.to_thread(main.run, [*words, "ann:old"]) == 2
    assert (await copy.content())[1] == []
    assert await asyncio.to_thread(main.run, [*words, "root:old"]) == 0
    await copy.check_protected("old")


async def test_an_import_that_has_missed_a_write_fails_until_it_is_repeated(
    source: Store, target: Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    words = ["etcd", "import", "--from", f"http://{source.address}", "-e", target.address, "--certificates", ""]
    loop, finish = asyncio.get_running_loop(), Adopting.finish

    async def finish_late(self: Adopting, leases: Any) -> None:
        await asyncio.wrap_future(asyncio.run_coroutine_threadsafe(source.put(b"late", b""), loop))
        await finish(self, leases)

    await source.put(b"early", b"")
    with monkeypatch.context() as patch:
        patch.setattr(Adopting, "finish", finish_late)
        assert await asyncio.to_thread(main.run, words) == 1
    assert await asyncio.to_thread(main.run, words) == 0
    assert await target.content() == await source.content()


async def test_a_copy_is_protected_while_it_follows(source: Store, target: Store) -> None:
    await source.protect()
    protected, enough = asyncio.Event(), asyncio.Event()

    async def protect() -> None:
        await copy_users(source, target, print)
        protected.set()

    async with adopting(source, target) as copying:
        work = asyncio.create_task(copying.run(enough, protect))
        await protected.wait()
        await target.check_protected("old")
        await source.put(b"later", b"")
        enough.set()
        assert (await work).keys == 1


async def test_root_gets_a_known_password_if_the_source_needs_none(source: Store, target: Store) -> None:
    await source.protect()
    told: list[str] = []

    await copy_users(SimpleNamespace(call=source.call, login=None), target, told.append)

    await target.check_protected(told[0].rpartition(" ")[2])


async def test_calls_and_watches_ask_for_a_member_that_has_a_leader() -> None:
    sent = []

    async def stream(_path: str, _requests: object, _seconds: object, metadata: Any) -> AsyncIterator[bytes]:
        sent.append(dict(metadata))
        yield b""

    client = EtcdClient([SimpleNamespace(stream=stream)])
    assert [each async for each in client.watch(pb.WatchCreateRequest())] == [pb.WatchResponse()]
    await client.send_all("Lease/LeaseKeepAlive", [])
    assert sent == [{"hasleader": "true"}] * 2


def test_the_client_pings_less_often_than_etcd_allows() -> None:
    assert dict(channel_options(1))["grpc.keepalive_time_ms"] > 5000


@asynccontextmanager
async def following(source: Store, target: Store, *, adopts: bool = False) -> AsyncIterator[None]:
    """The body runs when the keys were copied. After it the copy is finished."""
    filled, enough = asyncio.Event(), asyncio.Event()
    await source.put(b"first", b"")
    async with KeyValueClient(ReplogClient([target.address], tls="")) as store:
        into = Adopting(store, target) if adopts else Putting(target)
        copying = Copying(source, target, into, lambda step, *_: filled.set() if step == "written" else None)
        work = asyncio.create_task(copying.run(enough))
        await filled.wait()
        yield
        enough.set()
        await work


async def queue_of(store: Store) -> list[bytes]:
    """The keys in the order in which they get a lock."""
    return [key for _, key in sorted((item.created, item.key) for item in (await store.content())[1])]


@pytest.mark.parametrize("there", [[], [b"l/a"], [b"l/a", b"l/b", b"l/c"], [b"l/c", b"l/a"]])
async def test_the_way_back_keeps_the_order_of_candidates(target: Store, there: list[bytes]) -> None:
    async with replog_store() as source:
        for store, keys in (source, [b"l/c", b"l/b", b"l/a", b"l/c"]), (target, there):
            await store.grant(1, 60)
            for key in keys:
                await store.put(key, b"", 1)

        await Copying(source, target, Putting(target, replaces=True), nobody).run()

    assert await queue_of(target) == [b"l/c", b"l/b", b"l/a"]


async def test_clients_that_begin_to_wait_during_a_copy_keep_their_order(target: Store) -> None:
    into = Putting(target)

    await into.follow([Item(b"l/b", 2, b"", 2, lease=1), Item(b"l/a", 3, b"", 3, lease=1)], {1: 60})
    await into.finish({1: 60})

    assert await queue_of(target) == [b"l/b", b"l/a"]


async def test_a_short_lease_after_a_long_one_is_renewed_and_all_are_in_the_end() -> None:
    async with etcd_nodes() as (cluster, caller), Store(f"127.0.0.1:{cluster.ports[0]}") as target:
        into, leases = Putting(target), caller(0).api.store.leases
        await into.follow([], {1: 600})
        await into.follow([], {2: 1})
        granted = leases.find(1).expires

        await until(lambda: leases.find(1).expires > granted)
        renewed = leases.find(1).expires
        await until(lambda: caller(0).api.now() + 600_000 > renewed + 100)
        await into.finish({1: 600})

        assert leases.find(1).expires > renewed


@pytest.mark.parametrize("adopts", [True, False])
async def test_a_copy_has_the_leases_as_they_are_in_the_end(target: Store, adopts: bool) -> None:
    async with replog_store() as source:
        for lease in (1, 2):
            await source.grant(lease, 60)

        async with following(source, target, adopts=adopts):
            for lease in (1, 2):
                await source.call("Lease/LeaseRevoke", pb.LeaseRevokeRequest(ID=lease), pb.LeaseRevokeResponse)
            await source.grant(2, 600)
            await source.put(b"held", b"", 2)

    assert await read_leases(target) == {2: 600}
    await target.call("Lease/LeaseRevoke", pb.LeaseRevokeRequest(ID=2), pb.LeaseRevokeResponse)
    assert await queue_of(target) == [b"first"]


async def test_a_deletion_that_is_too_large_to_take_over_says_what_to_do(target: Store) -> None:
    async with KeyValueClient(ReplogClient([target.address], tls="")) as store:
        with pytest.raises(NotACopy, match=r"revision 5 .* new cluster"):
            await Adopting(store, target).follow([Item(b"%01000d" % each, 5, b"", 0, 0) for each in range(9000)], {})


async def test_calls_that_fail_together_continue_at_the_next_endpoint() -> None:
    asked: list[str] = []

    async def call(address: str, *_: object) -> bytes:
        asked.append(address)
        await asyncio.sleep(0)
        if len(asked) <= 2:
            raise Refused(UNAVAILABLE, "")
        return b""

    client = EtcdClient([SimpleNamespace(address=each, call=partial(call, each)) for each in ("dead", "alive")])
    await asyncio.gather(read_leases(client), read_leases(client))

    assert asked == ["dead", "dead", "alive", "alive"]


async def let_only_root_in(store: Store) -> None:
    await store.call("Auth/UserAdd", pb.AuthUserAddRequest(name="root", password="p"), pb.AuthResponse)
    await store.call("Auth/UserGrantRole", pb.AuthUserGrantRoleRequest(user="root", role="root"), pb.AuthResponse)
    await store.call("Auth/AuthEnable", pb.AuthEnableRequest(), pb.AuthResponse)


async def test_a_copy_gives_up_its_own_role_last(source: Store, target: Store) -> None:
    """Here the target is the one that may be an etcd."""
    for user in ("admin", "zoe"):
        for store in (source, target):
            await store.call("Auth/UserAdd", pb.AuthUserAddRequest(name=user, password="p"), pb.AuthResponse)
        await source.call("Auth/UserGrantRole", pb.AuthUserGrantRoleRequest(user=user, role="root"), pb.AuthResponse)
    await let_only_root_in(source)

    admin, root = (Store(source.address, source.channel, user=(user, "p")) for user in ("admin", "root"))
    async with admin, root:
        await copy_users(target, admin, print)
        zoe = await root.call("Auth/UserGet", pb.AuthUserGetRequest(name="zoe"), pb.AuthUserGetResponse)

    assert not zoe.roles


async def test_following_begins_when_the_token_has_ended(source: Store) -> None:
    revision = await source.put(b"k", b"")
    await let_only_root_in(source)
    async with Store(source.address, source.channel, user=("root", "p")) as root:
        same = pb.AuthUserChangePasswordRequest(name="root", password="p")
        await root.call("Auth/UserChangePassword", same, pb.AuthResponse)  # ends the token

        assert [item.key for item in await anext(changes(root, revision))] == [b"k"]


async def test_an_export_logs_in_at_replog(target: Store) -> None:
    async with replog_store() as source:
        await source.put(b"k", b"")
        await let_only_root_in(source)
        command = ["etcd", "export", "--to", target.address, "--endpoints", source.address, "--replog-user", "root:p"]

        process = await asyncio.create_subprocess_exec(sys.executable, "-m", "replog_program", *command)

        assert await process.wait() == 0
    async with Store(target.address, user=("root", "p")) as root:
        assert await queue_of(root) == [b"k"]
