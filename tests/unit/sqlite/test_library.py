"""The nodes' functions give the results of Django's own, and do not depend on the node."""

import re
import sqlite3
from base64 import b64decode, b64encode
from contextlib import closing
from itertools import product
from random import Random
from uuid import UUID

import pytest
from django.db.backends.sqlite3._functions import register

from replog.cluster_version import VERSION_14
from replog.errors import QueryFailed
from replog.sqlite import RefusedSQL
from replog.sqlite.library import matcher, zones
from replog.sqlite.library.registry import _LocalCaller, add_library
from tests.unit.sqlite.test_containment import opened, shrink_limits
from tests.unit.sqlite.test_sqlite_machine import checkpoint, rows, run

DATES = ["2021-01-03", "2024-12-30", "0987-02-28", "2023-02-30", "never", None]
MOMENTS = ["2021-03-28 01:30:00", "2021-10-31 02:30:59.25", "2099-12-31 23:59:59.999999", "1901-01-01 00:00:00", None]
TIMES = ["00:00:00", "23:04:05.000060", None]
ZONES = ["UTC", "Europe/Paris", "America/Port-au-Prince", "UTC-05:17", "Asia/Bangkok+07:00", "Etc/GMT+3"]
STORED_ZONES = ["UTC", "Europe/Paris"]
DATE_UNITS, TIME_UNITS = ["year", "quarter", "month", "week", "day"], ["hour", "minute", "second"]
DATE_PARTS = [*DATE_UNITS, "iso_year", "week_day", "iso_week_day"]
TEXTS, NUMBERS = ["", "é", "abc", None], [0, 1, 2, 7, None]
ARGUMENTS = [
    ("django_date_extract", DATE_PARTS, DATES + MOMENTS),
    ("django_time_extract", TIME_UNITS, TIMES),
    ("django_datetime_extract", DATE_PARTS + TIME_UNITS, MOMENTS, ZONES, STORED_ZONES),
    ("django_datetime_trunc", DATE_UNITS + TIME_UNITS, MOMENTS, ZONES, STORED_ZONES),
    ("django_date_trunc", DATE_UNITS, DATES + MOMENTS, [None], [None]),
    ("django_date_trunc", DATE_UNITS, MOMENTS, ZONES, STORED_ZONES),
    ("django_time_trunc", TIME_UNITS, TIMES + MOMENTS, [None], [None]),
    ("django_datetime_cast_date", MOMENTS, ZONES, STORED_ZONES),
    ("django_datetime_cast_time", MOMENTS, ZONES, STORED_ZONES),
    ("django_datetime_cast_time", MOMENTS, ["+05", "-10"], ["UTC"]),
    ("django_time_diff", TIMES, TIMES),
    ("django_timestamp_diff", MOMENTS, MOMENTS),
    ("django_timestamp_diff", DATES[:3], DATES[:3]),
    ("django_format_dtdelta", "+-", [*DATES, *MOMENTS, *TIMES, 5], [1, -86_400_000_001, None]),
    ("django_format_dtdelta", "*/", [6, 1.5, None], [4, 0.5, None]),
    *((name, TEXTS, NUMBERS, TEXTS) for name in ("lpad", "rpad")),
    *((name, TEXTS) for name in ("reverse", "md5", "sha1", "sha224", "sha256", "sha384", "sha512")),
    ("repeat", TEXTS, NUMBERS),
    ("bitxor", NUMBERS, NUMBERS),
    ("cot", NUMBERS[1:]),
    ("regexp", ["", "^a.c$", "(?i)É", r"\d", None], TEXTS + NUMBERS),
]
ENDLESS_SEARCH = r"SELECT repeat('a', 900) REGEXP '(.*)(.*)(.*)(.*)\1\2\3\4b'"


@pytest.fixture
def both():
    with closing(sqlite3.connect(":memory:")) as ours, closing(sqlite3.connect(":memory:")) as djangos:
        add_library(ours)
        register(djangos)
        yield lambda *statement: [each.execute(*statement).fetchall() for each in (ours, djangos)]


@pytest.fixture
def machine(tmp_path):
    with opened(tmp_path, VERSION_14) as machine:
        yield machine


@pytest.mark.parametrize("case", ARGUMENTS, ids=lambda case: case[0])
def test_a_function_agrees_with_django(case, both):
    name, *choices = case
    for arguments in product(*choices):
        ours, djangos = both(f"SELECT {name}({', '.join('?' * len(choices))})", arguments)
        assert repr(ours) == repr(djangos), arguments


@pytest.mark.parametrize("name", ["var_pop", "var_samp", "stddev_pop", "stddev_samp"])
def test_an_aggregate_agrees_with_django(name, both):
    random = Random(1)
    for count in range(2, 40):
        values = [random.choice([random.randrange(100), 1e9 + random.random()]) for _ in range(count)]
        ours, djangos = both(f"SELECT 1.0 * {name}(column1) FROM (VALUES {', '.join(['(?)'] * count)})", values)
        assert ours == djangos


def test_a_node_uses_the_rules_of_the_client_and_never_its_own(machine):
    hour = "SELECT django_datetime_extract('hour', '2020-01-01 00:00:00', '{}', 'UTC')".format
    moved = zones.with_rules("Asia/Tokyo").replace("Asia/Tokyo", "Europe/Paris")
    run(machine, f"INSERT INTO t {hour(moved)}")
    assert rows(machine) == "[(9,)]"
    with pytest.raises(RefusedSQL, match="Europe/Paris without its rules"):
        run(machine, hour("Europe/Paris"))


def test_truncated_rules_fail_their_statement(machine):
    name, _, encoded = zones.with_rules("Asia/Tokyo").partition(":")
    for length in range(1, len(data := b64decode(encoded)) - 6):
        zone = f"{name}:{b64encode(data[:length]).decode()}"
        with pytest.raises(sqlite3.OperationalError):
            run(machine, f"SELECT django_datetime_cast_date('2020-01-01', '{zone}', 'UTC')")


def test_uuids_have_their_version_and_the_time_of_the_command(machine):
    run(machine, "python:db.set_clock(1.5); db.execute('INSERT INTO t VALUES (uuidv4()), (uuidv7()), (uuidv7())')")
    first, second, third = (UUID(text) for (text,) in eval(rows(machine, "SELECT x FROM t ORDER BY rowid")))
    assert (first.version, second.version, third.int >> 80) == (4, 7, 1500)


def test_a_query_has_the_functions_before_the_first_command_after_a_restart(tmp_path):
    with opened(tmp_path, VERSION_14) as machine:
        run(machine, "CREATE INDEX backwards ON t (reverse(x)); INSERT INTO t VALUES ('ab')")
        checkpoint(machine)()
    with opened(tmp_path, VERSION_14) as machine:
        assert rows(machine, "SELECT x FROM t INDEXED BY backwards WHERE reverse(x) = 'ba'") == "[('ab',)]"


def test_a_huge_value_fails_alone(machine):
    with pytest.raises(sqlite3.DataError, match="too big"):
        run(machine, "SELECT lpad('', 1000000000000, 'ab')")


def random_pattern(random, depth):
    if not depth:
        return random.choice(["a", "b", "B", ".", "[^a]", r"\b", "^", "$", r"\1", "(?<=a)", "(?<!b)"])
    forms = ["%s%s", "%s|%s", "(?:a%s)*%s", "(?:%s)+?%s", "(?:%s){1,2}%s", "(?:%s)?%s", "(?=%s)%s", "(?!%s)%s"]
    forms += ["(?i:%s)%s", "(?>%s)%s", "%sa*+%s", "(?(1)(?:%s)|(?:%s))"]
    return random.choice(forms) % (random_pattern(random, depth - 1), random_pattern(random, random.randrange(depth)))


def test_the_interruptible_search_agrees_with_re():
    random = Random(1)
    for _ in range(400):
        pattern = f"(a|b+)?(?:{random_pattern(random, 3)})$"
        program = matcher.Matcher(re._parser.parse(pattern))
        for text in ("".join(random.choices("aab B\n", k=length)) for length in range(7)):
            assert program.occurs_in(text, _LocalCaller()) == bool(re.search(pattern, text)), (pattern, text)


def plain_pattern(random, depth):
    if not depth:
        return random.choice(["a", "é", r"\w", r"\s", ".", r"\n", r"\b", r"\B", "^", "$", r"\A", r"\Z"])
    forms = ["%s%s", "%s|%s", "(a%s)*%s", "(%s)+?%s", "(%s){1,2}%s", "(%s)?%s", "(?i:%s)%s", "(?m:%s)%s"]
    return random.choice(forms) % (plain_pattern(random, depth - 1), plain_pattern(random, random.randrange(depth)))


@pytest.mark.parametrize("cached_max", [5, 10_000])
def test_cached_moves_change_neither_results_nor_steps(cached_max, monkeypatch):
    monkeypatch.setattr(matcher, "_CACHED_MAX", cached_max)
    random, caller, steps = Random(cached_max), _LocalCaller(), []
    caller.charge = steps.append
    for _ in range(200):
        pattern = random.choice(["", "(?a)", "(?s)"]) + plain_pattern(random, 3)
        program = matcher.Matcher(re._parser.parse(pattern))
        for text in ("".join(random.choices("aaéÉ_ \n", k=random.randrange(7))) for _ in range(20)):
            steps.clear()
            assert program.occurs_in(text, caller) == bool(re.search(pattern, text)), (pattern, text)
            assert sum(steps) == len(text)


def test_a_pattern_with_exponential_backtracking_gets_its_answer(machine):
    assert rows(machine, r"SELECT repeat('some words ', 20) || '!' REGEXP '^(\w+ ?)*$'") == "[(0,)]"


@pytest.mark.parametrize("pattern", ["^[a-z]+$", "a.*", "a.*a.*$", "(?=a)a.*a.*$"])
def test_an_ordinary_pattern_matches_a_long_text_in_little_memory(pattern, machine, monkeypatch):
    monkeypatch.setattr(matcher, "_STATES_MAX", 1000)
    assert rows(machine, f"SELECT repeat('a', 9000) REGEXP '{pattern}'") == "[(1,)]"


@pytest.mark.parametrize("pattern", [r"\w+@\w+\.com", ".*foo.*bar", r"(?i)\b(\w+ ){2,5}end$"])
def test_a_write_can_search_many_long_texts(pattern, machine):
    numbers = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 3000) SELECT i FROM n"
    texts = "repeat('some words ', 100) || CASE i WHEN 77 THEN 'foo@bar.com at the END' ELSE i END"
    run(machine, f"INSERT INTO t SELECT i FROM ({numbers}) WHERE {texts} REGEXP '{pattern}'")
    assert rows(machine, "SELECT * FROM t") == "[(77,)]"


@pytest.mark.filterwarnings("error")
def test_the_warning_filters_of_a_node_do_not_decide_a_search(machine):
    assert run(machine, "INSERT INTO t VALUES ('[' REGEXP '[[a]')") == b"ok"
    assert rows(machine, "SELECT * FROM t") == "[(1,)]"


def test_an_endless_search_fails_alone(machine, monkeypatch):
    shrink_limits(monkeypatch)
    with pytest.raises(sqlite3.OperationalError, match="SQL steps"):
        run(machine, ENDLESS_SEARCH)
    machine.query_seconds_max = 0.01
    with pytest.raises(QueryFailed, match="ran longer"):
        rows(machine, ENDLESS_SEARCH)
    assert run(machine, "INSERT INTO t VALUES (1)") == b"ok"
