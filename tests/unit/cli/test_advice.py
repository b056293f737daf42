"""Every `replog` command that a message or the manual advises parses, and the main ones work."""

from __future__ import annotations

import ast
import re
import shlex
import shutil
from functools import cache
from itertools import takewhile

import pytest

from replog import ClusterConfig, Node, NodeConfig, ReplogError
from replog.cli.main import is_usage_error
from replog.kv.commands import encode_put
from replog.kv.store import KeyValueStore
from tests import ROOT
from tests.unit.cli.conftest import flip, get_command, make_app

_INLINE = re.compile(r"`replog ([a-z][^`]*)`")
_IN_BLOCK = re.compile(r"(?m)^ *(?:\$ )?replog ([a-z].*)")


def advice_in_source():
    """Each interpolated value becomes a word that is valid as an id, a path and an address."""
    for path in sorted(ROOT.glob("replog/**/*.py")):
        if "`replog" in (source := path.read_text(encoding="utf-8")):
            for node in ast.walk(ast.parse(source)):
                if isinstance(node, ast.JoinedStr):
                    text = "".join(each.value if isinstance(each, ast.Constant) else "host:1" for each in node.values)
                    text = re.sub(r"(?<=[a-z])(?:host:1)+", "", text)  # optional flags
                else:
                    text = node.value if isinstance(node, ast.Constant) and isinstance(node.value, str) else ""
                yield from ((path.name, line, "host:1" in line) for line in _INLINE.findall(text))


def advice_in_manual():
    for path in sorted([ROOT / "README.md", *ROOT.glob("docs/**/*.md"), *ROOT.glob("cluster/monitoring/*.yml")]):
        text = path.read_text(encoding="utf-8")
        blocks = "\n".join(text.split("```")[1::2]).replace("\\\n", " ")
        yield from ((path.name, line, False) for line in _INLINE.findall(text))
        yield from ((path.name, line, True) for line in _IN_BLOCK.findall(blocks) if "[OPTIONS]" not in line)


@cache
def root_command():
    return get_command(make_app())


def usage_error(line, is_complete):
    """What the parser says. Prose may name a command or an option without its arguments."""
    lexer = shlex.shlex(line, posix=True, punctuation_chars="|;&<>")
    lexer.whitespace_split = True
    words = [word for word in takewhile(lambda word: not word.startswith((*"|;&<>",)), lexer) if word != "--help"]
    command, context = root_command(), None
    try:
        while words and hasattr(command, "commands"):
            context = command.context_class(command, parent=context)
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


def test_certificates_are_issued_after_the_advice(follow, replog):
    issue = "cert", "node", "n1", "--host", "127.0.0.1"
    follow(replog(*issue).err, "cert ca")
    assert replog(*issue).code == 0
    follow(replog(*issue).err, "cert renew")
