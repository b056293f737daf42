"""Decides from its compiled program whether a write is cheap enough to log without a dry run.

The program includes triggers, defaults, constraints and the actions of foreign keys. Whatever is
not known to be cheap is costly. No result depends on this, so it may change in any release.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Sequence, Sized
from functools import lru_cache
from typing import Final, NamedTuple

from replog.sqlite.catalog import Instruction
from replog.sqlite.functions import CLOCK_KEYWORDS, DATE_FUNCTIONS

SQL_BYTES_MAX: Final = 64 << 10
"""Longer text is not even scanned, since that happens on the event loop."""
_COPIED_BYTES_MAX: Final = 256 << 20
_SCAN_BYTES_MAX: Final = 256
"""A scan may store its values in every row, or match a pattern with each."""
_CONSTANT_BYTES_MAX: Final = 1024
_REPETITIONS_MAX: Final = 16
_LOOPS: Final = {"Rewind", "Next", "Prev", "VNext", "SorterNext"}
_CONSTANTS: Final = {"Blob", "String", "String8"}
_HARMLESS: Final = re.compile(
    r"(?:abs|ceil|ceiling|coalesce|exp|floor|ifnull|iif|json_array_length|json_type|json_valid|json_remove|length|ln"
    r"|log|lower|max|min|mod|nullif|pow|power|random|round|sign|sqrt|substr|substring|typeof|unicode|upper|json|->>?"
    rf"|{'|'.join({*DATE_FUNCTIONS, *CLOCK_KEYWORDS} - {'strftime'})})\(.*|[lr]?trim\(1\)"
)
"""They take linear time, and their result is no larger than an argument."""
_GROWING: Final = {"hex", "quote", "json_array", "json_object", "json_quote", "json_set", "concat"}
_READS_TABLE: Final = re.compile(r"(?i)(?<!DELETE )(?<!DISTINCT )\bFROM\b")
_VALUE: Final = r"""[xX]?(?:'[^']*')+|\?\d*|[:@$]\w+|0[xX]\w+|(?:\d+\.?\d*|\.\d+)(?:[eE][-+]?\d+)?"""
_TOKENS: Final = re.compile(
    rf"""((?:\s|--[^\n]*|/\*.*?(?:\*/|\Z))+)|((?i:zero|random)(?i:blob) ?\(\d{{1,3}}\)|{_VALUE})"""
    r"""|"[^"]*"|`[^`]*`|\[[^\]]*\]?|(?:[\w$]|[^\0-\x7f])+""",
    re.DOTALL,
)
_APPENDS: Final = re.compile(r"\|\|(?= ?\?)")
_JSON_EDITS: Final = re.compile(r"(?i)\bjson_(?:set|insert|replace|patch)(?= ?\([\w.]+(?: ?, ?\?)+\))")


@lru_cache(maxsize=256)
def shape_of(sql: str) -> str:
    """The statement with `?` for each value. Adding such values to another counts as harmless."""
    shape = _TOKENS.sub(lambda found: " " if found[1] else "?" if found[2] else found[0], sql)
    return _JSON_EDITS.sub("coalesce", _APPENDS.sub("+", shape))


class Allowance(NamedTuple):
    """The sizes of values up to which a shape is cheap. By default it never is."""

    total_bytes: int = -1
    bytes_per_run: int = -1

    def covers(self, literal_bytes: int, bindings: Sequence[Sized]) -> bool:
        sizes = [len(each) + literal_bytes for each in bindings]
        return sum(sizes) <= self.total_bytes and max(sizes, default=0) <= self.bytes_per_run


def allowance(shape: str, program: list[Instruction]) -> Allowance:
    counts = Counter(each.opcode for each in program)
    triggers = [each.p4 for each in program if each.opcode in ("Init", "Trace") and each.p4]
    has_triggers = any(text.startswith("-- TRIGGER ") and "_replog_" not in text for text in triggers)
    loops = sum(counts[opcode] for opcode in _LOOPS - {"Rewind"})
    is_scan, doublings = bool(loops and counts["MakeRecord"] + counts["VUpdate"]), counts["Concat"]
    for call in (each for each in program if each.opcode in ("Function", "PureFunc")):
        name, is_first_constant = call.p4.partition("(")[0], call.p1 & 1
        if name in _GROWING:
            doublings += 3
        elif name in ("like", "glob", "strftime") and is_first_constant:
            is_scan |= bool(counts["Column"]) or name in shape.lower()
        elif name in ("zeroblob", "randomblob") and is_first_constant:
            sizes = [each.p1 for each in program if each.opcode == "Integer" and each.p2 == call.p2]
            if not sizes or max(sizes) > _CONSTANT_BYTES_MAX:
                return Allowance()
        elif not (_HARMLESS.fullmatch(call.p4) or (name == "json_extract" and call.p1 in (0, 2, 3))):
            return Allowance()
    sources = Counter(each[:3] for each in program if each.opcode in ("Column", "VColumn"))
    constants = [each.p1 if each.opcode == "Blob" else len(each.p4) for each in program if each.opcode in _CONSTANTS]
    if (
        not program
        or (not _LOOPS.isdisjoint(counts) and any(map(_READS_TABLE.search, [shape, *triggers])))  # a join
        or (loops > 1 and has_triggers)  # a scan for each row of a scan
        or (doublings and sources)  # stored values may have any size
        or max(sources.values(), default=0) > _REPETITIONS_MAX
        or (has_triggers and counts["Program"] > _REPETITIONS_MAX)
        or max(constants, default=0) > _CONSTANT_BYTES_MAX
    ):
        return Allowance()
    total_bytes = _COPIED_BYTES_MAX // len(program) >> doublings  # each instruction may copy all values
    return Allowance(total_bytes, _SCAN_BYTES_MAX if is_scan else total_bytes)
