"""The library's regular expressions must match the same text on every supported Python."""

import ast
import re

from tests import ROOT

POSSESSIVE_GROUP = re.compile(r"(?<![\\(])\)(?:[*+?]|\{[\d,]+\})\+")
UNAFFECTED = [
    # These groups have no lookaround, and no alternative that can fail after a repetition.
    ("replog/sqlite/statements.py", "_PREFIX"),
    ("replog/sqlite/statements.py", "_TCL_PARAMETER"),
]


def test_only_unaffected_patterns_repeat_a_group_possessively():
    """Before Python 3.11.5, such a repetition may consume the text of its last, failed attempt.

    Debian 12 has Python 3.11.2. An atomic group, `(?>(?:...)*)`, is correct there.
    """
    found = []
    for path in sorted((ROOT / "replog").rglob("*.py")):
        source = path.read_text(encoding="utf-8")
        if not POSSESSIVE_GROUP.search(source):
            continue
        for node in ast.walk(ast.parse(source)):
            if isinstance(node, ast.Constant) and isinstance(node.value, str) and POSSESSIVE_GROUP.search(node.value):
                name = source.split("\n")[node.lineno - 1].partition(":")[0]
                found.append((path.relative_to(ROOT).as_posix(), name))

    assert sorted(found) == UNAFFECTED
