"""Reads the text of SQL, without a database."""

from __future__ import annotations

import re
import sqlite3
from collections.abc import Iterator
from itertools import islice, pairwise
from typing import Final

_NOT_KEYWORDS: Final = re.compile(r"""'[^']*'|"[^"]*"|`[^`]*`|\[[^\]]*\]|--[^\n]*|/\*.*?(?:\*/|\Z)""", re.DOTALL)
_SEMICOLONS: Final = re.compile(rf"""(;)|{_NOT_KEYWORDS.pattern}|['"`\[].*""", re.DOTALL)
_SPACE: Final = r"[ \t\n\v\f\r\ufeff]|--[^\n]*|/\*.*?(?:\*/|\Z)"
_PREFIX: Final = re.compile(rf"(?:;|{_SPACE})*+", re.DOTALL)
_TCL_PARAMETER: Final = re.compile(r"[$@:#](?:\w|[^\0-\x7f])*+\(")
_TOKENS: Final = re.compile(
    rf"""{_SPACE}|((?:'[^']*')+|(?:"[^"]*")+|(?:`[^`]*`)+|\[[^\]]*\]|(?:[\w$]|[^\0-\x7f])+|.)""", re.DOTALL
)
_PARAMETERS: Final = re.compile(rf"({_NOT_KEYWORDS.pattern})|\?\d*|(?<![\w$])[:@$]\w+", re.DOTALL)


def keywords(sql: str) -> str:
    """The statement without its strings, quoted names and comments."""
    if isinstance(sql, str):  # the error that `re` raises for another type is a command's result
        sql = _without_unclosed_brackets(sql)
    return _NOT_KEYWORDS.sub(" ", sql)


def _without_unclosed_brackets(sql: str) -> str:
    """Each would cost a scan to the end. SQLite refuses them anyway."""
    head, bracket, tail = sql.rpartition("]")
    return head + bracket + tail.replace("[", "]")


def has_keyword(sql: str, pattern: str) -> bool:
    return re.search(pattern, keywords(sql), re.IGNORECASE) is not None


def may_have_keyword(sql: str, pattern: str) -> bool:
    """Never misses one. `has_keyword` can, since a parameter such as `$a(')` may hold a quote."""
    return re.search(pattern, sql if _TCL_PARAMETER.search(sql) else keywords(sql), re.IGNORECASE) is not None


def tokens(sql: str) -> list[str]:
    """In lower case, with their quotes, and without comments."""
    return [token.lower() for token in _TOKENS.findall(sql) if token]


def located_tokens(sql: str) -> list[re.Match[str]]:
    """The `tokens` with their positions, in their own case."""
    return [found for found in _TOKENS.finditer(sql) if found[1]]


def calls(sql: str, function: str) -> bool:
    if function not in sql.lower():
        return False
    return (function, "(") in pairwise(token.strip('"`[]') for token in tokens(_without_unclosed_brackets(sql)))


def target_table(sql: str) -> str:
    """The table, in lower case, of an ALTER TABLE, a DROP TABLE, or a plain DELETE or UPDATE.

    It is empty for any other statement. This is a rule of cluster version 10.
    """
    match [*islice(lazy_tokens(sql), 7)]:
        case ["drop", "table", "if", "exists", *rest] | ["update", "or", _, *rest]:
            pass
        case ["alter" | "drop", "table", *rest] | ["delete", "from", *rest] | ["update", *rest]:
            pass
        case _:
            return ""
    return name_in(rest)


def is_explain(sql: str) -> bool:
    return next(lazy_tokens(sql), "") == "explain"


def renames_table(sql: str) -> bool:
    """Whether it is `ALTER TABLE ... RENAME TO`. This is a rule of cluster version 13."""
    match [*islice(lazy_tokens(sql), 7)]:
        case ["alter", "table", _, "rename", "to", *_] | ["alter", "table", _, ".", _, "rename", "to"]:
            return True
    return False


def written_table(sql: str) -> str:
    """The table of any write, in lower case. This is a rule of cluster version 11."""
    words, previous = lazy_tokens(sql), ""
    for word in words:
        if word in ("into", "update", "delete") and previous not in (":", "@"):
            rest = [*islice(words, 5)]
            return name_in(rest[1:] if word == "delete" else rest[2:] if rest[:1] == ["or"] else rest)
        previous = word
    return ""


def lazy_tokens(sql: str) -> Iterator[str]:
    """The `tokens` from the first keyword on, for a caller that needs only the first few."""
    return (found[1].lower() for found in _TOKENS.finditer(without_prefix(sql)) if found[1])


def name_in(words: list[str]) -> str:
    """The name with which these tokens begin, without its quotes and its schema."""
    name = "".join(words[2:3] if words[1:2] == ["."] else words[:1])
    if name.startswith(("'", '"', "`")):
        return name[1:-1].replace(2 * name[0], name[0])
    return name[1:-1] if name.startswith("[") else name


def without_prefix(sql: str) -> str:
    """The statement from its first keyword on."""
    return _PREFIX.sub("", sql, count=1)


def without_parameters(sql: str) -> str:
    """The statement with NULL for each parameter, so that it compiles without values."""
    return _PARAMETERS.sub(lambda found: found[1] or " NULL ", sql)


def may_recurse(sql: str) -> bool:
    """The keyword `RECURSIVE` is optional, but these two are not."""
    upper = sql.upper()
    return "UNION" in upper and "WITH" in upper


def split(script: str) -> Iterator[str]:
    """Yield each statement with its semicolon, in linear time. Some may be empty."""
    script += ";"
    start = previous = 0
    for end in (found.end() for found in _SEMICOLONS.finditer(script) if found[1]):
        # Only a trigger continues after a semicolon, and then up to `; END;`.
        may_end = previous == start or may_end_trigger(script[previous:end])
        if may_end and sqlite3.complete_statement(script[start:end]):
            yield script[start:end]
            start = end
        previous = end
    if rest := script[start:]:
        sqlite3.complete_statement(rest)  # raises ValueError for a NUL, as for the other statements
        yield rest


def may_end_trigger(clause: str) -> bool:
    """Whether the text after one semicolon, up to and with the next, is `END;`."""
    return has_keyword(clause, r"^\s*END\s*;")


def write_verb(words: str) -> str:
    """`INSERT`, `UPDATE` or `DELETE` if these `keywords` are such a statement; else empty."""
    if not re.match(r"(?i)[\s;]*(?:WITH|INSERT|REPLACE|UPDATE|DELETE)\b", words):
        return ""
    found = re.search(r"(?i)(?<![\w:@$])(?:INTO|UPDATE|DELETE)(?![\w$])", words)
    return found[0].upper().replace("INTO", "INSERT") if found else ""
