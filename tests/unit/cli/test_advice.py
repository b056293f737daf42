"""Every `replog` command that a message or the manual advises exists, with its options."""

from __future__ import annotations

import ast
import re

import pytest

from tests import ROOT
from tests.unit.cli.conftest import get_command, make_app

_INLINE = re.compile(r"`replog ([a-z][^`]*)`")
_IN_BLOCK = re.compile(r"(?m)^ *(?:\$ )?replog ([a-z].*)")


def advice_in_source():
    for path in sorted(ROOT.glob("replog/**/*.py")):
        if "`replog " in (source := path.read_text(encoding="utf-8")):
            for node in ast.walk(ast.parse(source)):
                if isinstance(node, ast.JoinedStr):
                    text = "".join(each.value if isinstance(each, ast.Constant) else " VALUE" for each in node.values)
                else:
                    text = node.value if isinstance(node, ast.Constant) and isinstance(node.value, str) else ""
                yield from ((path.name, line) for line in _INLINE.findall(text))


def advice_in_manual():
    for path in sorted([ROOT / "README.md", *ROOT.glob("docs/**/*.md"), *ROOT.glob("cluster/monitoring/*.yml")]):
        text = path.read_text(encoding="utf-8")
        blocks = "\n".join(text.split("```")[1::2]).replace("\\\n", " ")
        yield from ((path.name, line) for line in (*_INLINE.findall(text), *_IN_BLOCK.findall(blocks)))


def unknown_word(root, line):
    command = root
    for word in re.split(r"[|;#&]", re.sub(r'"[^"]*"', "VALUE", line))[0].split():
        if word.startswith("--"):
            options = {name for each in command.params for name in (*each.opts, *each.secondary_opts)}
            if word.partition("=")[0] not in {*options, "--help", "--"}:
                return word
        elif hasattr(command, "commands") and word[0].islower():
            command = command.commands.get(word)
            if command is None:
                return word
    return None


@pytest.mark.parametrize("find", [advice_in_source, advice_in_manual])
def test_advised_commands_and_options_exist(find):
    root, advice = get_command(make_app()), set(find())

    assert len(advice) > 50
    assert {each: word for each in advice if (word := unknown_word(root, each[1]))} == {}


def test_the_check_finds_a_wrong_command_and_a_wrong_option():
    root = get_command(make_app())

    assert unknown_word(root, "restore FILE") == "restore"
    assert unknown_word(root, "backup restore FILE --to-tim 3") == "--to-tim"
