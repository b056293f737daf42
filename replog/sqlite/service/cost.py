"""Decides from its compiled program whether a write is cheap enough to log without a dry run.

The program includes triggers, defaults, constraints and the actions of foreign keys. Whatever is
not known to be cheap is costly. No result depends on this, so it may change in any release.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable, Iterator, Sequence, Sized
from enum import IntEnum
from functools import lru_cache
from typing import Final, NamedTuple

from replog.sqlite.catalog import Instruction
from replog.sqlite.functions import CLOCK_KEYWORDS, DATE_FUNCTIONS

SQL_BYTES_MAX: Final = 64 << 10
"""Longer text is not even scanned, since that happens on the event loop."""
_COPIED_BYTES_MAX: Final = 256 << 20
_SCANNED_BYTES_MAX: Final = 1 << 30
_TINY_BYTES: Final = 128 << 10
"""In a database of this size, a scan for each row still takes only seconds."""
_FEW_KEYS: Final = 32
_RESULT_FACTOR: Final = 16
_ROW_BYTES_MIN: Final = 16
_PATTERN_BYTES_MAX: Final = 1024
_CONSTANT_BYTES_MAX: Final = 1024
_REPETITIONS_MAX: Final = 16
_LOOPS: Final = {"Next", "Prev", "VNext"}
_CONSTANTS: Final = {"Blob", "String", "String8"}
_HARMLESS: Final = re.compile(
    r"(?:abs|ceil|ceiling|coalesce|exp|floor|ifnull|iif|json_array_length|json_type|json_valid|json_remove|length|ln"
    r"|log|lower|max|min|mod|nullif|pow|power|random|round|sign|sqrt|substr|substring|typeof|unicode|upper|json|->>?"
    rf"|{'|'.join({*DATE_FUNCTIONS, *CLOCK_KEYWORDS} - {'strftime'})})\(.*|[lr]?trim\(1\)"
)
"""They take linear time, and their result is no larger than an argument."""
_HARMLESS_WITH_CONSTANTS: Final = {("json_extract", 2), ("json_extract", 3), *(("strftime", n) for n in (1, 3, 5, 7))}
"""With the mask of their constant arguments."""
_GROWING: Final = {"hex", "quote", "json_array", "json_object", "json_quote", "json_set", "concat"}
_READS_TABLE: Final = re.compile(r"(?i)(?<!DELETE )(?<!DISTINCT )\bFROM\b")
_MAY_READ: Final = re.compile(r"(?i)\b(?:UPDATE|FROM)\b")
_CHANGES_ROWS: Final = re.compile(r"(?i)\b(?:UPDATE|DELETE|REPLACE)\b")
_LIST: Final = re.compile(r"(?is)\bIN ?\(.*")
_FURTHER_KEY: Final = re.compile(r"(?i)\bOR\b|\) ?, ?\(")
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


class RowLoop(IntEnum):
    """A loop over stored rows."""

    KEY = 0
    """Those with one key of an index. They are assumed to be few, or most writes would be slow."""
    RANGE = 1
    FULL = 2


class Resources(NamedTuple):
    """The size of the database, and what the leader can spare."""

    used_bytes: int
    disk_bytes: int
    temporary_bytes: int
    memory_bytes: float


class Allowance(NamedTuple):
    """When a shape is cheap. By default it never is."""

    total_bytes: int = -1
    """Of the values in all of its runs."""
    scans: tuple[RowLoop, ...] = ()
    keys: int = 0
    """How many keys of existing rows one run names."""
    stores: bool = False
    returns: bool = False

    def covers(self, literal_bytes: int, bindings: Sequence[Sized], measure: Callable[[], Resources]) -> bool:
        size, runs = sum(map(len, bindings)) + max(0, literal_bytes) * len(bindings), len(bindings)
        if size > self.total_bytes:
            return False
        is_wide = max(self.scans, default=RowLoop.KEY) > RowLoop.KEY
        may_grow = self.stores and bool(self.scans) and (is_wide or size > runs * _CONSTANT_BYTES_MAX)
        if not (is_wide or may_grow or self.keys * runs > _FEW_KEYS or (self.scans and self.returns)):
            return True
        used, disk, temporary, memory = measure()  # it may reach the whole database
        copied = size * used // _ROW_BYTES_MIN if self.scans else 0  # into every row
        return (
            2 * used < temporary  # the statement's journal
            and (_RESULT_FACTOR * used + copied if self.returns else 2 * used) < memory  # its rows, or a rollback
            and 2 * (used + may_grow * copied) < disk
            and (not is_wide or used * (runs - 1) < _SCANNED_BYTES_MAX)
            and (RowLoop.FULL not in self.scans or len(self.scans) == 1 or used * runs < _TINY_BYTES)
        )


def _scans(program: list[Instruction]) -> Iterator[RowLoop]:
    stored: dict[int, RowLoop] = {}
    start = skipped_to = 0
    for at, each in enumerate(program):
        if each.opcode == "Init":  # each trigger has its own addresses and cursors
            stored, start, skipped_to = {}, at, 0
        elif each.opcode == "Transaction":  # the rest prepares constants and AUTOINCREMENT
            skipped_to = len(program)
        elif each.opcode == "FkIfZero":  # it runs only while a foreign key is violated
            skipped_to = start + each.p2
        elif each.opcode in ("OpenRead", "OpenWrite", "ReopenIdx", "VOpen"):
            stored[each.p1] = RowLoop.RANGE
        elif each.opcode == "IdxGT" and each.p1 in stored and program[at - 1][::3] == ("SeekGE", each.p3):
            stored[each.p1] = RowLoop.KEY if program[at - 1].p4 == each.p4 else RowLoop.RANGE
        elif each.opcode in ("Rewind", "Last") and each.p1 in stored:
            stored[each.p1] = RowLoop.FULL
        elif each.opcode == "Clear" or (each.opcode in _LOOPS and each.p1 in stored and at >= skipped_to):
            yield RowLoop.RANGE if each.opcode == "Clear" else stored[each.p1]


def allowance(shape: str, program: list[Instruction]) -> Allowance:
    counts, scans = Counter(each.opcode for each in program), (*_scans(program),)
    texts = [shape, *(each.p4 for each in program if each.opcode == "Trace")]  # with the steps of triggers
    has_triggers = any(each.opcode == "Init" and each.p4 and "_replog_" not in each.p4 for each in program)
    total_bytes, doublings = _COPIED_BYTES_MAX // (len(program) or 1), counts["Concat"]  # each may copy all values
    for call in (each for each in program if each.opcode in ("Function", "PureFunc")):
        name, is_first_constant = call.p4.partition("(")[0], call.p1 & 1
        if name in _GROWING:
            doublings += 3
        elif name in ("like", "glob") and is_first_constant:
            total_bytes = _PATTERN_BYTES_MAX if name in shape.lower() else total_bytes
        elif name in ("zeroblob", "randomblob") and is_first_constant:
            sizes = [each.p1 for each in program if each.opcode == "Integer" and each.p2 == call.p2]
            if not sizes or max(sizes) > _CONSTANT_BYTES_MAX:
                return Allowance()
        elif not (_HARMLESS.fullmatch(call.p4) or (name, call.p1) in _HARMLESS_WITH_CONSTANTS):
            return Allowance()
    sources = Counter(each[:3] for each in program if each.opcode in ("Column", "VColumn"))
    constants = [each.p1 if each.opcode == "Blob" else len(each.p4) for each in program if each.opcode in _CONSTANTS]
    if (
        not program
        or ((scans or counts["Rewind"]) and any(map(_READS_TABLE.search, texts)))  # a join
        or (has_triggers and (len(scans) > 1 or RowLoop.FULL in scans))  # it may scan for each row
        or (doublings and any(map(_MAY_READ.search, texts)))  # stored values may have any size
        or max(sources.values(), default=0) > _REPETITIONS_MAX
        or (has_triggers and counts["Program"] > _REPETITIONS_MAX)
        or max(constants, default=0) > _CONSTANT_BYTES_MAX
    ):
        return Allowance()
    further = len(_FURTHER_KEY.findall(shape)) + "".join(_LIST.findall(shape)).count(",")
    keys = 1 + further if any(map(_CHANGES_ROWS.search, texts)) else 0
    stores = bool(counts["Insert"] + counts["IdxInsert"] + counts["VUpdate"])
    return Allowance(total_bytes >> doublings, scans, keys, stores, bool(counts["ResultRow"]))
