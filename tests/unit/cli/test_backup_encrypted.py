"""Encrypted backups keep restoring, and a wrong key or file gets a clear error."""

import json
import shutil
import sys
from datetime import datetime
from types import SimpleNamespace

import pyrage
import pytest
from msgspec.structs import replace

from replog import ClusterConfig, Node, NodeConfig, blocking
from replog.backup import Catalog, layout
from replog.backup.folder import FolderStore
from replog.backup.manifest import EntryMark
from replog.backup.verify import verify_without_key
from replog.errors import BackupCorrupt, ConfigError
from replog.kv.store import KeyValueStore
from replog.restore import plan_restore, restore_node
from replog.rpc import admin_pb2
from replog.server.config_file import load, unknown_variables
from replog.server.local_files import free_ports
from tests.compat.test_backup_format import FIXTURE as PLAIN
from tests.compat.test_backup_format import rewrite
from tests.integration.backup.support import KEY_FILE, PRIVATE, PUBLIC
from tests.integration.backup.test_encrypted import OTHER_PRIVATE, OTHER_PUBLIC

FIXTURE = KEY_FILE.parent
SINGLE = FIXTURE / "single.rbk"
POINTS = json.loads((FIXTURE / "expected.json").read_text())


def decrypted(path):
    return pyrage.decrypt(path.read_bytes(), [pyrage.x25519.Identity.from_str(PRIVATE)])


@pytest.mark.parametrize("name", ["single.rbk", "continuous"])
async def test_the_fixture_restores(name, tmp_path):
    cluster = ClusterConfig(initial_members={"new": "127.0.0.1:0"})
    config, store = NodeConfig(node_id="new", data_dir=tmp_path, preallocate=False), KeyValueStore()
    plan = plan_restore(FIXTURE / name, to_time=datetime.fromisoformat(POINTS[2]["time"]), identities=KEY_FILE)
    restore_node(plan, cluster, config)
    async with Node(cluster, config, store) as node:
        await node.read_barrier()
        assert sorted(key.decode() for key in store.versions.newest) == sorted(POINTS[2]["keys"])


def test_the_receipts_of_the_fixture_match_and_a_restore_needs_none(tmp_path):
    store = FolderStore(str(*FIXTURE.glob("continuous/*")))
    (fingerprint,) = set(verify_without_key(store, layout.list_snapshots(store, "") + layout.list_log(store, "")))
    assert fingerprint
    copy = shutil.copytree(FIXTURE / "continuous", tmp_path / "copy", ignore=shutil.ignore_patterns("*.json"))
    assert plan_restore(copy, identities=KEY_FILE).index >= POINTS[-1]["index"]


@pytest.mark.parametrize("command", ["list", "verify", "log", "restore --dry-run"])
@pytest.mark.parametrize("name", ["single.rbk", "continuous"])
def test_every_command_needs_the_right_key(replog, command, name):
    for source, keys, more, error in (
        (FIXTURE, [OTHER_PRIVATE, KEY_FILE], [], ""),
        (FIXTURE, [], [], "pass its private key with --identity"),
        (FIXTURE, [OTHER_PRIVATE], [], "encrypted to another key"),
        (PLAIN, [KEY_FILE], [], "not encrypted"),
        (PLAIN, [KEY_FILE], ["--allow-unencrypted"], ""),
    ):
        shown = replog("backup", *command.split(), source / name, *(f"--identity={key}" for key in keys), *more)
        assert (shown.code, error in shown.err) == (int(bool(error)), True), shown.err
        assert "SECRET" not in shown.out + shown.err


@pytest.mark.parametrize("kind", ["snapshots", "log"])
def test_a_replaced_file_fails_the_restore_and_changes_nothing(replog, kind, tmp_path):
    source = shutil.copytree(FIXTURE / "continuous", tmp_path / "source")
    node = ("--node-id", "a", "--data-dir", tmp_path / "a", "--initial-members", "a=127.0.0.1:1")
    restore = ("backup", "restore", source, "--identity", KEY_FILE, "--force", *node)

    def files():
        return {each: (each.stat().st_ino, each.stat().st_mtime_ns) for each in (tmp_path / "a").rglob("*")}

    assert replog(*restore).code == 0
    path, before = min(source.glob(f"*/{kind}/*.rbk")), files()
    data, foreign = path.read_bytes(), min(PLAIN.glob(f"continuous/*/{kind}/*")).read_bytes()
    for replacement, error in (
        (data[:-1], "truncated or was modified"),
        (data[:-1] + bytes([data[-1] ^ 1]), "truncated or was modified"),
        (max(source.glob("*/log/*.rbk")).read_bytes(), "do not match the file's name"),
        (pyrage.encrypt(foreign, [pyrage.x25519.Recipient.from_str(PUBLIC)]), "corrupt"),
        (decrypted(path), "not encrypted"),
    ):
        path.write_bytes(replacement)
        shown = replog(*restore)
        assert (shown.code, error in shown.err) == (1, True), shown.err
        assert files() == before


def test_a_snapshot_of_another_cluster_with_the_same_key_index_and_term_is_refused(tmp_path):
    (path,) = shutil.copytree(FIXTURE / "continuous", tmp_path / "source").glob("*/snapshots/*.rbk")
    path.write_bytes(decrypted(path))
    rewrite(path, lambda old: replace(old, base_mark=EntryMark(1), source=replace(old.source, history_id="other")))
    path.write_bytes(pyrage.encrypt(path.read_bytes(), [pyrage.x25519.Recipient.from_str(PUBLIC)]))
    with pytest.raises(BackupCorrupt, match="another cluster"):
        plan_restore(tmp_path / "source", identities=KEY_FILE)


@pytest.mark.long
def test_changes_and_truncations_are_detected_anywhere(tmp_path):
    data = SINGLE.read_bytes()
    for at in range(0, len(data), 13):
        for changed in (data[:at], data[:at] + bytes([data[at] ^ 1 << at % 8]) + data[at + 1 :], data + data[at:]):
            (tmp_path / "b.rbk").write_bytes(changed)
            assert Catalog(tmp_path, identities=PRIVATE).verify().defects


def test_an_age_file_of_another_name_does_not_block_the_plain_backups_beside_it(tmp_path):
    shutil.copy(SINGLE, tmp_path / "b.age")
    assert "is encrypted" in str(Catalog(tmp_path).unreadable["b.age"])
    assert Catalog(tmp_path, identities=KEY_FILE).select().backup == "b.age"
    (tmp_path / "b.rbk").write_bytes(decrypted(SINGLE))
    assert Catalog(tmp_path).select().backup == "b.rbk"


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
def test_a_key_file_may_come_from_any_editor(encoding, tmp_path):
    text = f"age-keygen: warning\r\nPublic key: {PUBLIC}\r\n# Schlüssel\r\n\r\n{OTHER_PRIVATE}\r\n  {PRIVATE} # current"
    (tmp_path / "key").write_bytes(text.encode(encoding))
    assert Catalog(SINGLE, identities=tmp_path / "key").backups


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ("# none", "has none"),
        (PUBLIC, "line 1 is a public key"),
        (f"\n{PRIVATE[:-1]}", "line 2 is not a valid"),
        ("age-encryption.org/v1", "is encrypted"),
    ],
    ids=["empty", "public", "cut", "encrypted"],
)
def test_an_invalid_key_file_is_explained_and_not_shown(replog, text, error, tmp_path):
    (tmp_path / "key").write_text(text)
    shown = replog("backup", "list", SINGLE, "--identity", tmp_path / "key")
    assert (shown.code, error in shown.err, PRIVATE[20:40] in shown.err) == (2, True, False)


@pytest.mark.parametrize("key", [PRIVATE, PUBLIC[:-1], ""], ids=["private", "cut", "empty"])
def test_an_invalid_recipient_is_refused_and_not_shown(replog, key, tmp_path):
    for command in (
        ("backup", "create", tmp_path, "--recipient"),
        ("up", "--dir", tmp_path, "--backup-recipient"),
        ("serve", "--backup-recipient"),
    ):
        shown = replog(*command, key)
        assert (shown.code, "found '...', allowed: public keys" in shown.err) == (2, True)
    assert not any(tmp_path.iterdir())


def test_the_setting_is_a_list_and_its_errors_hide_a_private_key(tmp_path):
    node = {"REPLOG_NODE_ID": "a", "REPLOG_DATA_DIR": str(tmp_path), "REPLOG_INSECURE": "true"}
    loaded = load(None, {**node, "REPLOG_BACKUP_RECIPIENTS": f"{PUBLIC}, {OTHER_PUBLIC}\r\n"})
    assert loaded.node.backup_recipients == (PUBLIC, OTHER_PUBLIC)
    (path := tmp_path / "node.toml").touch(0o600)
    for value in (f'["{PRIVATE}"]', PRIVATE, f'{{key = "{PRIVATE}"}}', f'"{PUBLIC} {PRIVATE}"', '[""]'):
        path.write_text(f"[node]\nbackup_recipients = {value}\n")
        with pytest.raises(ConfigError, match="backup_recipients") as caught:
            load(str(path), node)
        assert PRIVATE[20:40] not in str(caught.value)


def test_a_missing_extra_is_named(monkeypatch):
    monkeypatch.setitem(sys.modules, "pyrage", None)
    with pytest.raises(ConfigError, match=r"replog\[age\]"):
        Catalog(SINGLE, identities=KEY_FILE)
    assert not Catalog(PLAIN / "continuous").verify().defects


@pytest.mark.parametrize(("plural", "used"), [("", PUBLIC), (OTHER_PUBLIC, OTHER_PUBLIC)], ids=["alone", "both"])
def test_the_variable_may_be_spelled_like_the_option(plural, used, tmp_path):
    node = {"REPLOG_NODE_ID": "a", "REPLOG_DATA_DIR": str(tmp_path), "REPLOG_INSECURE": "true"}
    node |= {"REPLOG_BACKUP_RECIPIENT": PUBLIC, "REPLOG_BACKUP_RECIPIENTS": plural}
    assert load(None, node).node.backup_recipients == (used,)
    assert unknown_variables(node) == (["REPLOG_BACKUP_RECIPIENT"] if plural else [])


@pytest.fixture
def encrypting_node(tmp_path):
    address = f"127.0.0.1:{free_ports(1)[0]}"
    settings = {"backup_to": tmp_path / "continuous", "backup_recipients": [PUBLIC], "insecure": True}
    config = NodeConfig(node_id="n1", data_dir=tmp_path / "n1", bind_address=address, preallocate=False, **settings)
    with blocking.Node(ClusterConfig(initial_members={"n1": address}), config, KeyValueStore()) as node:
        node.read_barrier()
        yield address


@pytest.mark.parametrize(
    ("options", "key", "other_key"),
    [((), PRIVATE, OTHER_PRIVATE), (("--recipient", OTHER_PUBLIC), OTHER_PRIVATE, PRIVATE)],
    ids=["the cluster's keys", "named keys"],
)
def test_create_encrypts_if_the_cluster_does(replog, encrypting_node, tmp_path, options, key, other_key):
    created = replog("backup", "create", tmp_path / "b.rbk", "--endpoints", encrypting_node, *options)

    assert (created.code, "encrypted" in created.out) == (0, True)
    assert replog("backup", "verify", tmp_path / "b.rbk", "--identity", key).code == 0
    assert replog("backup", "verify", tmp_path / "b.rbk", "--identity", other_key).code != 0
    assert replog("backup", "verify", tmp_path / "b.rbk").code != 0


def test_create_needs_the_keys_if_an_older_node_does_not_name_them(replog, encrypting_node, tmp_path, monkeypatch):
    reply = admin_pb2.BackupBeginReply
    older = SimpleNamespace(**vars(admin_pb2) | {"BackupBeginReply": lambda recipients, **rest: reply(**rest)})
    monkeypatch.setattr("replog.node.handlers.backups.pb", older)
    create = ("backup", "create", tmp_path / "b.rbk", "--endpoints", encrypting_node)

    refused = replog(*create)

    assert (refused.code, "--recipient" in refused.err) == (2, True)
    assert not (tmp_path / "b.rbk").exists()
    assert replog(*create, "--recipient", PUBLIC).code == 0
