"""Every `replog` command that a message or the manual advises parses, and the main ones work."""

from __future__ import annotations

import ast
import asyncio
import re
import shlex
import shutil
import ssl
from dataclasses import replace
from datetime import timedelta
from functools import cache
from itertools import count, takewhile

import pytest

from replog import ClusterConfig, Node, NodeConfig, ReplogError, wal
from replog.cli.main import is_usage_error
from replog.client import AdminClient
from replog.config import CertificateFiles
from replog.kv.commands import encode_put
from replog.kv.disk.store import DiskKeyValueStore
from replog.kv.store import KeyValueStore
from replog.net.certificates import Certificates
from replog.net.dial import explain_tls_error
from replog.node.joining.profile import Profile
from replog.node.joining.service import join_refusal
from replog.security.authority import Authority
from replog.security.identity import ClientRole
from replog.server.local_files import free_ports
from replog.types import Member, Membership
from replog.wal.segment import reset_name
from tests import ROOT
from tests.integration.backup.support import COMPACTING, corrupt_snapshot, real_node
from tests.integration.cluster_of_nodes import NodeCluster, settled, until
from tests.support.certificates import EXPIRED
from tests.unit.cli.conftest import flip, get_command, make_app

_INLINE = re.compile(r"`replog ([a-z][^`]*)`")
_IN_BLOCK = re.compile(r"(?m)^ *(?:\$ |\S+/bin/)?replog ([a-z].*)")
_IN_TABLE = re.compile(r"(?m)^\| `(member [a-z][^`]*)`")
_UNQUOTED = re.compile(r"\((?:replog|member) [a-z][a-z -]*\)|\b(?:run|see|use) replog [a-z]")
_STORED = "replog/replica/admission/table.py"
"""Its messages are fence reasons, which are stored in the hard state and sent to peers."""


def strings(node, is_message=True):
    """Each string below `node`, and whether it is a message rather than a docstring or help text.

    An interpolated value becomes a word that is valid as an id, a path and an address.
    """
    match node:
        case ast.JoinedStr(values):
            text = "".join(each.value if isinstance(each, ast.Constant) else "host:1" for each in values)
            yield re.sub(r"(?<=[a-z])(?:host:1)+", "", text), is_message  # optional flags
            return
        case ast.Constant(str(text)):
            yield text, is_message
        case ast.Expr(ast.Constant()) | ast.keyword("help" | "epilog"):
            is_message = False
    for child in ast.iter_child_nodes(node):
        yield from strings(child, is_message)


@cache
def strings_in_source():
    sources = {path: path.read_text(encoding="utf-8") for path in sorted(ROOT.glob("replog/**/*.py"))}
    return [
        (path.relative_to(ROOT).as_posix(), *each)
        for path, source in sources.items()
        if "`replog" in source or _UNQUOTED.search(source)
        for each in strings(ast.parse(source))
    ]


def advice_in_source():
    """A message gives the complete command, with upper-case placeholders for unknown values."""
    for path, text, is_message in strings_in_source():
        yield from ((path, line, is_message and path != _STORED) for line in _INLINE.findall(text))


def advice_in_manual():
    for path in sorted([ROOT / "README.md", *ROOT.glob("docs/**/*.md"), *ROOT.glob("cluster/monitoring/*.yml")]):
        text = path.read_text(encoding="utf-8")
        text = re.sub(r"(?m)^#+ `replog .*", "", text)  # the reference's headings
        blocks = "\n".join(text.split("```")[1::2]).replace("\\\n", " ")
        yield from ((path.name, line, False) for line in _INLINE.findall(text) + _IN_TABLE.findall(text))
        yield from ((path.name, line, True) for line in _IN_BLOCK.findall(blocks) if "[OPTIONS]" not in line)


@cache
def root_command():
    return get_command(make_app())


def words_of(line):
    """The words of a shell command, up to a pipe, a redirection or a comment."""
    lexer = shlex.shlex(line, posix=True, punctuation_chars="|;&<>")
    lexer.whitespace_split = True
    return list(takewhile(lambda word: not word.startswith((*"|;&<>",)), lexer))


def usage_error(line, is_complete):
    """What the parser says. Prose may name a command or an option without its arguments."""
    words = [word for word in words_of(line) if word != "--help"]
    command, context = root_command(), None
    try:
        while words and hasattr(command, "commands"):
            context = command.context_class(command, parent=context)
            _, words, _ = command.make_parser(context).parse_args(words)  # the group's own options
            if not words:
                return ""
            _, command, words = command.resolve_command(context, words)
        if words or (is_complete and "--help" not in line):
            command.make_context(command.name, words, parent=context)
    except Exception as error:
        if not is_usage_error(error):
            raise
        message = error.format_message()
        return message if is_complete or not re.search("^Missing|requires an argument", message) else ""
    return ""


@pytest.mark.long
@pytest.mark.parametrize("find", [advice_in_source, advice_in_manual])
def test_advised_commands_parse(find):
    advice = set(find())

    assert len(advice) > 50
    assert {each: error for each in advice if (error := usage_error(*each[1:]))} == {}


@pytest.mark.long
def test_messages_quote_their_commands_so_that_they_are_checked():
    assert [text for _, text, is_message in strings_in_source() if is_message and _UNQUOTED.search(text)] == []


@pytest.mark.parametrize(
    ("line", "error"),
    [
        ("restore FILE", "No such command"),
        ("backup restore FILE --to-tim 3", "No such option"),
        ("status -z", "No such option"),
        ("status --timeout soon", "Invalid value"),
        ("reset one two", "extra argument"),
        ("reset --yes", "Missing argument"),
        ("moved DIR --addresses", "requires an argument"),
    ],
)
def test_the_check_finds_wrong_advice(line, error):
    assert error in usage_error(line, is_complete=True)


@pytest.fixture
def follow(replog, tmp_path, monkeypatch):
    """Runs the commands of a message that begin with `prefix`, as a shell would split them."""
    monkeypatch.chdir(tmp_path)

    def call(message, prefix="", *options):
        lines = [line for line in _INLINE.findall(message) if line.startswith(prefix)]
        assert lines, message
        for line in lines:
            done = replog(*shlex.split(line), *options)
            assert done.code == 0, (line, done)

    return call


def fill(message, **values):
    """Replace placeholders."""
    return re.sub(rf"\b({'|'.join(values)})\b", lambda found: shlex.quote(str(values[found[0]])), message)


async def write(directory):
    """Start the only voter, write before and after a snapshot, and return the number of writes."""
    cluster, store = ClusterConfig(initial_members={"n1": "127.0.0.1:0"}), KeyValueStore()
    config = NodeConfig(node_id="n1", data_dir=str(directory), segment_bytes_max=1 << 16, snapshot_replay_seconds=0)
    async with Node(cluster, config, store) as node:
        await node.propose(encode_put(b"key", b"early"), timeout=60)
        await node.take_snapshot()
        await node.propose(encode_put(b"key", b"late"), timeout=60)
        return store.versions.live(b"key").version


async def refusal(directory):
    with pytest.raises(ReplogError) as raised:
        await write(directory)
    return str(raised.value)


@pytest.fixture
async def directory(tmp_path):
    await write(path := tmp_path / "ann's data")
    return path


@pytest.mark.parametrize(("choice", "writes"), [("moved", 4), ("reset", 2)])
async def test_a_copied_directory_starts_after_the_advice(directory, follow, choice, writes):
    copy = shutil.copytree(directory, f"{directory} copy")
    follow(await refusal(copy), choice)
    assert await write(copy) == writes


def corrupt_log(directory):
    segment = min(directory.glob("wal/*.wal"))
    flip(segment, segment.read_bytes().index(b"late"))


FAULTS = {
    "corrupt log": corrupt_log,
    "no log": lambda directory: shutil.rmtree(directory / "wal"),
}


@pytest.mark.parametrize("fault", FAULTS)
async def test_a_corrupt_directory_starts_empty_after_the_advised_reset(directory, follow, fault):
    FAULTS[fault](directory)
    follow(await refusal(directory), "reset")
    assert await write(directory) == 2


@pytest.mark.long
@pytest.mark.parametrize("fault", FAULTS)
async def test_the_only_voter_recovers_its_snapshot_by_following_each_message(directory, follow, replog, fault):
    FAULTS[fault](directory)
    message = await refusal(directory)
    (recover,) = [line for line in _INLINE.findall(message) if line.startswith("recover")]
    if (done := replog(*shlex.split(recover))).code:
        follow(done.err)
    follow(done.err if "`replog recover" in done.err else message, "recover", "--yes")
    assert await write(max(directory.parent.glob(f"{directory.name}*"))) == 3


async def test_a_corrupt_address_file_is_replaced_after_the_advice(directory, follow):
    (directory / "addresses").write_text("{")
    follow((await refusal(directory)).replace("NAME=HOST:PORT,...", "n1=127.0.0.1:7000"))
    assert await write(directory) == 4


@pytest.fixture
def follow_at(follow, monkeypatch):
    """Like `follow`, with the environment pointing at a running node."""

    async def call(node, *arguments):
        monkeypatch.setenv("REPLOG_ENDPOINTS", node.bound_address)
        await asyncio.to_thread(follow, *arguments)

    return call


@pytest.fixture
async def checkpointed(tmp_path):
    """The directory of an only voter whose state is on disk, with a backup and no full snapshot."""
    path = tmp_path / "ann's data"
    async with real_node(path, DiskKeyValueStore, snapshot_entries=10, **COMPACTING) as node:
        await node.propose(encode_put(b"key", b"early"), timeout=60)
        await node.create_backup(tmp_path / "saved.rbk")
        async with asyncio.timeout(60):
            while node.status().first_index < 30:
                await node.propose(encode_put(b"padding", bytes(1000)))
    return path


@pytest.mark.long
@pytest.mark.parametrize("goal", ["export", "start in memory"])
async def test_the_advised_snapshot_replaces_a_checkpoint(checkpointed, follow_at, replog, goal):
    export = "snapshot", "export", checkpointed, "saved.snap"
    message = replog(*export).err if goal == "export" else await refusal(checkpointed)
    async with real_node(checkpointed, DiskKeyValueStore, **COMPACTING) as node:
        await follow_at(node, message, "snapshot take")
    assert replog(*export).code == 0
    assert await write(checkpointed) == 3


@pytest.mark.long
async def test_the_advised_backup_replaces_an_export(checkpointed, follow_at, replog):
    message = replog("snapshot", "export", checkpointed, "ann's copy").err
    async with real_node(checkpointed, DiskKeyValueStore, **COMPACTING) as node:
        await follow_at(node, message, "backup")
    assert replog("backup", "verify", "ann's copy").code == 0


async def test_an_idle_node_with_a_corrupt_snapshot_is_backed_up_after_the_advice(directory, follow_at):
    async with real_node(directory, KeyValueStore) as node:
        await settled(node)  # after any further entry, the backup takes a new snapshot by itself
        await node.propose(encode_put(b"key", b"last"), timeout=60)
        await node.take_snapshot()
        corrupt_snapshot(directory)
        with pytest.raises(ReplogError) as raised:
            await node.create_backup("saved.rbk")
        await follow_at(node, str(raised.value))
        await node.create_backup("saved.rbk")


@pytest.mark.long
async def test_the_other_node_votes_again_after_the_advice_of_a_recovery(tmp_path, replog, follow, follow_at):
    cluster = NodeCluster(2, preallocate=False)
    one, two = (replace(cluster.config(name), data_dir=tmp_path / name) for name in cluster.names)
    async with Node(cluster.cluster, one, KeyValueStore()) as n1, Node(cluster.cluster, two, KeyValueStore()) as n2:
        await settled(n1, n2)
    message = fill(replog("recover", "n1", "--yes").out, DATA_DIR="n2", NODE="n2", ADDRESS=two.bind_address)
    follow(message, "reset")
    joining = replace(cluster.cluster, initial_members={})
    async with Node(cluster.cluster, one, KeyValueStore()) as n1, Node(joining, two, KeyValueStore()) as n2:
        await follow_at(n1, message, "member add-learner")
        await until(lambda: "n2" in n2.status().membership.voters)


@pytest.mark.long
async def test_lost_state_files_are_restored_after_the_advice(checkpointed, follow):
    shutil.rmtree(checkpointed / "state_machine")
    with pytest.raises(ReplogError) as raised:
        await real_node(checkpointed, DiskKeyValueStore).start()
    values = {"SOURCE": "saved.rbk", "DATA_DIR": checkpointed, "NODE": "n1", "ADDRESS": "127.0.0.1:7000"}
    follow(fill(str(raised.value), CLUSTER="replog", **values), "backup restore")
    async with real_node(checkpointed, DiskKeyValueStore) as node:
        await node.read_barrier(timeout=60)
        assert node.state_machine.versions.live(b"key").version == 1


@pytest.mark.long
@pytest.mark.parametrize(
    ("node_id", "address", "data", "settings", "advice"),
    [
        ("n4", "new", "empty", {"accept_joins": False}, ["member add-learner"]),
        ("n4", "same", "empty", {"auto_replace": False}, ["member remove"]),
        ("n3", "new", "empty", {"auto_replace": False}, ["member update"]),
        ("n3", "new", "empty", {"auto_readmit": False}, ["member update", "member readmit"]),
        ("n3", "same", "empty", {"auto_readmit": False}, ["member readmit"]),
        ("n3", "same", "copy", {"auto_readmit": False}, ["member readmit"]),
        ("n3", "same", "copy", {"auto_readmit": False}, ["moved"]),
    ],
    ids=str,
)
async def test_the_successor_of_n3_votes_after_the_advice(
    tmp_path, follow, follow_at, caplog, node_id, address, data, settings, advice
):
    caplog.set_level("INFO", "replog")
    cluster, path = NodeCluster(3, preallocate=False, **settings), tmp_path / "ann's data"
    configs = [replace(cluster.config(name), data_dir=tmp_path / name) for name in cluster.names]
    n1, n2, n3 = (Node(cluster.cluster, config, KeyValueStore()) for config in configs)
    config = replace(configs[2], node_id=node_id, data_dir=path, join=[each.bind_address for each in configs[:2]])
    if address == "new":
        config = replace(config, bind_address=f"127.0.0.1:{free_ports(1)[0]}")

    def successor():
        return Node(replace(cluster.cluster, initial_members={}), config, KeyValueStore())

    async def logged(command):
        await until(lambda: f"`replog {command}" in caplog.text)
        return next(message for message in caplog.messages if f"`replog {command}" in message)

    async with n1, n2:
        async with n3:
            await settled(n1, n2, n3)
        if data == "copy":
            shutil.copytree(tmp_path / "n3", path)
        if advice == ["moved"]:
            async with successor():
                message, advice = await logged("moved"), []
            follow(message, "moved")
        async with successor() as node:
            for command in advice:
                await follow_at(n1, await logged(command), command)
            await until(lambda: node_id in node.status().membership.voters)
            await settled(n1, n2, node)


@pytest.mark.parametrize(("node_id", "command"), [("n1", "update"), ("n2", "add-learner")])
def test_an_advised_ipv6_address_is_not_a_shell_pattern(node_id, command):
    joiner = Profile(cluster_id="c", node_id=node_id, incarnation=1, address="[::1]:7001")
    membership = Membership(voters=("n1",), members={"n1": Member(address="[::1]:7000")})
    message = join_refusal(joiner, joiner, membership, required_version=0, is_open=False)
    assert _INLINE.findall(message) == [f"member {command} {node_id} '[::1]:7001'"]


def test_a_log_is_rewritten_after_the_advised_repair(log_directory, follow, replog):
    with max(log_directory.glob("*.wal")).open("ab") as segment:
        segment.write(b"\x07torn")
    rewrite = "wal", "rewrite", log_directory, "new"
    follow(replog(*rewrite).err)
    assert replog(*rewrite).code == 0


@pytest.mark.parametrize(("tail", "verdict"), [(b"", "20 entries read"), (b"\x07torn", "interrupted by a crash")])
def test_a_described_log_is_verified_by_the_advice(log_directory, replog, tail, verdict):
    directory = log_directory.rename(log_directory.with_name("ann's log " + "x" * 100))
    with max(directory.glob("*.wal")).open("ab") as segment:
        segment.write(tail)
    (line,) = _INLINE.findall(replog("wal", "describe", directory).out)
    assert verdict in replog(*shlex.split(line)).out


def test_no_repair_is_advised_for_a_reset_that_only_opening_finishes(log_directory, replog, tmp_path):
    wal.create(str(tmp_path / "empty"), wal.WalOptions(first_sequence=50, preallocate_bytes=0))
    min(tmp_path.glob("empty/*.wal")).rename(log_directory / reset_name(50))
    rewrite = "wal", "rewrite", log_directory, tmp_path / "new"
    replog("wal", "repair", log_directory, "--yes")
    assert "open the log once, then try again" in replog(*rewrite).err
    wal.open(str(log_directory)).close()
    assert replog(*rewrite).code == 0


@pytest.fixture(params=["data", "ann's cluster"])
def root(request, follow):
    """A value of --dir, in an empty working directory."""
    return request.param


@pytest.fixture
def cert(replog, root):
    return lambda *arguments: replog("cert", *arguments, "--dir", root)


@pytest.mark.parametrize("first", [["node", "n1"], ["show"]], ids=str)
def test_certificates_are_issued_after_the_advice(follow, cert, first):
    follow(cert(*first).err, "cert ca")
    assert cert("node", "n1").code == 0
    follow(cert("node", "n1").err, "cert renew")


def test_advice_overrides_the_directory_in_the_environment(follow, cert, monkeypatch):
    monkeypatch.setenv("REPLOG_DIR", "other")
    follow(cert("show").err)
    assert cert("show").code == 0


def test_the_ca_is_rotated_by_following_each_message(follow, cert):
    cert("ca", "--days", "30")
    follow(cert("renew").err, "cert rotate")
    follow(cert("rotate").err, "cert renew")
    follow(cert("rotate").out, "cert renew")
    follow(cert("ca").err, "cert rotate")
    cert("renew")
    assert "1 of 3" in cert("rotate").out


@pytest.mark.parametrize("kind", ["node", "client"])
def test_a_missing_certificate_is_issued_after_the_advice(follow, cert, root, kind):
    cert("ca")
    follow(cert("show", f"{root}/certificates/new").err, f"cert {kind}")
    assert cert("show", f"{root}/certificates/new").code == 0


@pytest.mark.parametrize("alert", ["BAD_CERTIFICATE", "CERTIFICATE_UNKNOWN"])
def test_a_rejected_certificate_is_shown_on_a_machine_without_the_ca(follow, replog, alert):
    replog("cert", "ca", "--dir", "elsewhere")
    error = ssl.SSLError()
    error.reason = f"SSLV3_ALERT_{alert}"
    follow(fill(explain_tls_error(error), CERT_DIR="elsewhere/certificates/client"))


@pytest.mark.long
@pytest.mark.parametrize("expired", ["node", "client"])
async def test_an_expired_certificate_connects_after_the_advice(follow, expired):
    authority = Authority.create("data/certificates/authority")
    days = {"node": 1, "client": 1, expired: EXPIRED}
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("replog.security.authority._CLOCK_DIFFERENCE", timedelta(days=1))
        authority.certify_node("node", "n1", days=days["node"])
        authority.certify_client("client", "ann", ClientRole.ADMIN, days=days["client"])

    async def connect():
        async with real_node("n1", certificates="node") as node, AdminClient(node.bound_address, tls="client") as admin:
            await admin.status()

    with pytest.raises(ReplogError) as raised:
        await connect()
    follow(fill(str(raised.value), CERT_DIR=expired))
    await connect()


@pytest.fixture
def issue(cert, monkeypatch):
    """Issues a certificate that has `left` of its `lifetime` days left."""

    def call(*arguments, left, lifetime):
        with monkeypatch.context() as patch:
            patch.setattr("replog.security.authority._CLOCK_DIFFERENCE", timedelta(days=lifetime - left))
            assert cert(*arguments, "--days", left).code == 0

    return call


@pytest.fixture(params=["client", "log", "status"])
def warning(request, replog, root, caplog):
    """What one source of expiry warnings says about the certificate of n1."""

    async def read():
        own = f"{root}/certificates/n1"
        if request.param == "log":
            caplog.clear()
            Certificates(CertificateFiles.in_directory(own), clock=count().__next__).poll()
            return caplog.text
        async with real_node("n1", certificates=own) as node:
            options = "-e", node.bound_address, "--dir", root, "--certificates", own
            done = await asyncio.to_thread(replog, "status", *options)
        return done.err if request.param == "client" else done.out

    return read


def test_the_advice_renews_a_certificate_outside_the_directory(follow, replog, cert, root, issue):
    cert("ca")
    issue("client", "ann", "--out", "ann's keys", left=9, lifetime=30)
    status = "status", "-e", f"127.0.0.1:{free_ports(1)[0]}", "--certificates", "ann's keys", "--timeout", "0.1"
    follow(replog(*status, "--dir", root).err, "cert renew")
    assert "expires" not in replog(*status).err


@pytest.mark.parametrize("root", ["data"], indirect=True)
@pytest.mark.parametrize(
    ("left", "lifetime", "done"), [(7, 7, "still good"), (13, 30, "still good"), (59, 825, "renewed")]
)
async def test_no_warning_precedes_the_renewal_period(cert, issue, warning, left, lifetime, done):
    cert("ca")
    issue("node", "n1", left=left, lifetime=lifetime)
    before = await warning()
    assert f"n1: {done}" in cert("renew").out
    assert "expires" not in before


@pytest.mark.parametrize(("root", "left", "lifetime"), [("data", 2, 7), ("ann's cluster", 13, 825)], indirect=["root"])
async def test_the_advised_renewal_ends_the_warning(follow, cert, issue, warning, left, lifetime):
    cert("ca")
    issue("node", "n1", left=left, lifetime=lifetime)
    follow(await warning(), "cert renew")
    assert "expires" not in await warning()


@pytest.mark.parametrize("root", ["ann's cluster"], indirect=True)
async def test_an_expiring_ca_needs_a_rotation_and_not_a_renewal(follow, cert, issue, warning):
    issue("ca", left=13, lifetime=3650)
    cert("node", "n1")
    for _ in range(2):  # the new CA signs from the second step on
        follow(await warning(), "cert rotate")
        cert("renew")
    assert "expires" not in await warning()
