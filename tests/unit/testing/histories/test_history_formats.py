"""Histories of other tools are read, and what cannot be understood is refused by line and field."""

from __future__ import annotations

import io
import json
from pathlib import Path

import pytest

from replog.testing.command import main
from replog.testing.histories.edn import EdnMalformed, parse_edn
from replog.testing.histories.formats import parse
from replog.testing.histories.history import NEVER, HistoryMalformed, Operation, Verdict, dump
from replog.testing.histories.linearizability import check
from replog.testing.histories.models import RegisterModel
from tests.machinery import command as machinery
from tests.unit.testing.histories.histories import hard_history

NATIVE = (
    '{"client": "a", "key": "x", "kind": "put", "args": ["v"], "result": null, "start": 0, "end": 1, "outcome": "ok"}\n'
    '{"client": "b", "key": "x", "kind": "get", "args": [], "result": RESULT, "start": 2, "end": 3, "outcome": "ok"}\n'
)
KV_EVENTS = """
{:process 0, :type :invoke, :f :append, :key "7", :value "x 0 0 y"}
{:process 0, :type :ok, :f :append, :key "7", :value "x 0 0 y"}
{:process 1, :type :invoke, :f :get, :key "7", :value nil}
{:process 1, :type :ok, :f :get, :key "7", :value RESULT}
{:process 2, :type :invoke, :f :get, :key "8", :value nil}
{:process 2, :type :ok, :f :get, :key "8", :value ""}
"""
UTIL_LINES = """INFO  jepsen.util - 0\t:invoke\t:write\t4
INFO  jepsen.util - 0\t:ok\t:write\t4
INFO  jepsen.util - 1\t:invoke\t:cas\t[RESULT 1]
INFO  jepsen.util - 1\t:fail\t:cas\t[RESULT 1]
INFO  jepsen.util - 2\t:invoke\t:write\t7
INFO  jepsen.util - 2\t:info\t:write\t:timed-out
INFO  jepsen.util - 1\t:invoke\t:read\tnil
INFO  jepsen.util - 1\t:fail\t:read\t:timed-out
INFO  jepsen.util - 1\t:invoke\t:read\tnil
INFO  jepsen.util - 1\t:ok\t:read\t7
"""
INDEPENDENT = """
{:index 0, :time 10, :type :invoke, :process 0, :f :write, :value #jepsen.independent.tuple [3 1]}
{:index 1, :time 20, :type :ok, :process 0, :f :write, :value [3 1]}
{:index 2, :time 30, :type :info, :process :nemesis, :f :start, :value nil}
{:index 3, :time 40, :type :invoke, :process 1, :f :cas, :value [3 [1 2]]}
{:index 4, :time 50, :type :ok, :process 1, :f :cas, :value [3 [1 2]]}
{:index 5, :time 60, :type :invoke, :process 1, :f :read, :value [3 nil]}
{:index 6, :time 70, :type :ok, :process 1, :f :read, :value [3 RESULT]}
"""
PORCUPINE = """[{"ClientId":0,"Input":{"Op":1,"Key":"a","Value":"v"},"Call":0,"Output":{"Value":""},"Return":10},
{"ClientId":1,"Input":{"Op":0,"Key":"a","Value":""},"Call":20,"Output":{"Value":"RESULT"},"Return":30}]"""
JSON_EVENTS = """{"process":0,"type":"invoke","f":"write","value":1,"time":1}
{"process":0,"type":"ok","f":"write","value":1,"time":2}
{"process":1,"type":"invoke","f":"read","value":null,"time":3}
{"process":1,"type":"ok","f":"read","value":RESULT,"time":4}
"""


@pytest.mark.parametrize(
    ("text", "good", "bad"),
    [
        (NATIVE, '"v"', '"w"'),
        (KV_EVENTS, '"x 0 0 y"', '""'),
        (UTIL_LINES, "3", "4"),
        (INDEPENDENT, "2", "1"),
        (PORCUPINE, "v", ""),
        (JSON_EVENTS, "1", "null"),
    ],
    ids=["native", "kv-events", "jepsen-util", "independent", "porcupine", "json-events"],
)
def test_each_form_is_read_and_checked(text: str, good: str, bad: str, tmp_path: Path) -> None:
    for answer, code in ((good, 0), (bad, 1)):
        file = tmp_path / f"{code}.history"
        file.write_text(text.replace("RESULT", answer))

        assert main(["check", str(file)], io.StringIO()) == code


EVENTS = [
    ":type :invoke, :f :write, :value 1, :process 0",
    ":type :ok, :f :write, :value 1, :process 0",
    ':type :info, :f :start, :value [:isolated {"n1" #{"n2"}}], :process :nemesis',
    ":type :invoke, :f :read, :value nil, :process 1",
    ":type :ok, :f :read, :value RESULT, :process 1",
]
WAYS = {
    "lines": "\n".join(f"{{{event}}}" for event in EVENTS),
    "records": "\n".join(f"#jepsen.history.Op{{:index 3, {event}}}" for event in EVENTS),
    "vector": "[" + "\n".join(f"{{{event}}}" for event in EVENTS) + "]",
    "list": "(" + "\n ".join(f"{{{event}}}" for event in EVENTS) + ")",
    "vector-behind-a-comment": "; recorded yesterday\n["
    + " ".join(f"{{{event}}}" for event in EVENTS)
    + "\n; the end\n]",
    "over-many-lines": "\n".join("{" + event.replace(", ", ",\n  ") + "}" for event in EVENTS),
    "in-a-test": '{:name "register" :nodes ["n1"]\n :history [' + "".join(f"{{{event}}}" for event in EVENTS) + "]}",
    "with-a-hidden-form": "#_{:type :ok :f :read :value 7 :process 9}\n"
    + "\n".join(f"{{{event} #_ :hidden}}" for event in EVENTS),
}


@pytest.mark.parametrize("text", WAYS.values(), ids=WAYS)
def test_edn_is_read_however_it_is_laid_out(text: str) -> None:
    for answer, verdict in (("1", Verdict.LINEARIZABLE), ("2", Verdict.NOT_LINEARIZABLE)):
        history = parse(text.replace("RESULT", answer))

        assert len(history) == 2
        assert check(history).verdict is verdict


@pytest.mark.parametrize("text", ["", "\n\n", "# nothing\n", "; only a comment", "[]", "INFO nothing of jepsen's"])
def test_a_file_without_an_operation_is_refused_and_does_not_pass(text: str, tmp_path: Path) -> None:
    file = tmp_path / "h"
    file.write_text(text)

    assert main(["check", str(file)], io.StringIO()) == 2


def test_events_at_one_time_have_the_order_of_the_file() -> None:
    """Several times in milliseconds are equal. The order of the file says which came first."""
    text = "".join(
        json.dumps({"process": process, "type": kind, "f": f, "value": value, "time": time}) + "\n"
        for process, kind, f, value, time in [
            (0, "invoke", "write", 1, 5),
            (0, "ok", "write", 1, 6),
            (1, "invoke", "read", None, 6),
            (1, "ok", "read", None, 6),
        ]
    )

    assert check(parse(text)).verdict is Verdict.NOT_LINEARIZABLE


def test_a_history_survives_its_file_format() -> None:
    history = [
        Operation(
            client="a", key="x", kind="cas", args=(1, [2, "z"]), result=True, start=0.5, end=1.25, outcome="ok", index=7
        ),
        Operation(client="b", key="x", kind="put", args=(None,), start=1, end=NEVER, outcome="unknown"),
        Operation(client="b", key="y", kind="put", args=({"n": 1},), start=3, end=4, outcome="refused"),
    ]

    assert parse("".join(dump(history))) == history


@pytest.mark.parametrize(
    ("text", "code", "verdict", "reason"),
    [
        (NATIVE.replace("RESULT", '"v"'), 0, "linearizable", ""),
        (NATIVE.replace("RESULT", '"w"'), 1, "not linearizable", "no order explains the response that client b got"),
        (NATIVE.replace("RESULT", '"w"')[:-9], 2, "refused", "line 2: not JSON"),
        ("", 2, "refused", "empty"),
        ("".join(dump(hard_history("k"))), 3, "undecided", "undecided after 100 configurations"),
    ],
)
def test_programs_get_the_same_verdict_and_exit_code_as_people(
    text: str, code: int, verdict: str, reason: str, tmp_path: Path
) -> None:
    file, told, printed = tmp_path / "h", io.StringIO(), io.StringIO()
    file.write_text(text)

    codes = [
        main(["check", str(file), "--configurations-max", "100", *more], out)
        for more, out in (([], printed), (["--json"], told))
    ]

    found = json.loads(told.getvalue())
    assert codes == [code, code]
    assert found["verdict"] == verdict
    assert reason in (found.get("reason") or "".join(failed["reason"] for failed in found["failed"]))
    assert code == 2 or f": {verdict} (" in printed.getvalue()


def test_a_history_in_which_nothing_was_changed_holds_with_a_note(tmp_path: Path) -> None:
    file, said = tmp_path / "h", io.StringIO()
    file.write_text("".join(dump([Operation(client="a", key="x", kind="get", start=0, end=1)])))

    assert main(["check", str(file)], said) == 0
    assert "no completed operation changed anything" in said.getvalue()


@pytest.mark.long
def test_the_history_of_a_simulated_run_can_be_checked(tmp_path: Path) -> None:
    file = tmp_path / "h.jsonl"

    assert machinery.main(["run", "--seed", "7", "--fault-seconds", "3", "--history", str(file)], io.StringIO()) == 0
    assert main(["check", str(file)], io.StringIO()) == 0


def test_a_used_up_budget_has_its_own_exit_code(tmp_path: Path) -> None:
    file = tmp_path / "h.jsonl"
    file.write_text(
        "".join(dump(Operation(client=str(n), key="x", kind="put", args=(n,), start=0, end=9) for n in range(6)))
    )
    with file.open("a") as target:
        target.writelines(dump([Operation(client="r", key="x", kind="get", result=99, start=10, end=11)]))

    assert main(["check", str(file), "--configurations-max", "3"], io.StringIO()) == 3


@pytest.mark.parametrize(
    ("text", "says"),
    [
        ("hello\n", "line 1"),
        ('{"client": "a", "kind": "get"}\n', "start"),
        ('{"client": "a", "kind": "get", "start": 5, "end": 4}\n', "not after end"),
        ('{"client": "a", "kind": "get", "start": 1, "end": 4, "outcome": "maybe"}\n', "outcome"),
        ('{"client": "a", "kind": "get", "start": "soon"}\n', "start"),
        ('{"client": "a", "kind": "get", "start": 1, "outcome": "ok"}\n', "outcome is 'ok', but there is no end"),
        ('{"process": 1, "type": "ok", "f": "read", "value": 1}\n', "without an invocation"),
        (
            '{"process": 1, "type": "invoke", "f": "read"}\n{"process": 1, "type": "invoke", "f": "read"}\n',
            "invokes again",
        ),
        ("{:process 1, :type :invoke", "EDN"),
        ("[" * 100_000, "EDN"),
        ("[1, 2]", "list of objects"),
        (NATIVE.replace("RESULT", "1")[:-20], "line 2: not JSON: .* Is the file truncated"),
        (NATIVE[:30], "line 1: not JSON: .* Is the file truncated"),
        (KV_EVENTS.strip().replace("RESULT", "1")[:-20], "in the value that begins in line 6: .* never closed"),
        (UTIL_LINES.strip().replace("RESULT", "1")[:-3], "line 10: incomplete jepsen.util line"),
    ],
)
def test_what_cannot_be_understood_is_refused_by_name(text: str, says: str) -> None:
    with pytest.raises(HistoryMalformed, match=says):
        parse(text)


def test_a_register_may_hold_something_before_the_history_begins(tmp_path: Path) -> None:
    file = tmp_path / "h"
    file.write_text(JSON_EVENTS.splitlines()[2] + "\n" + JSON_EVENTS.splitlines()[3].replace("RESULT", "0"))
    said = io.StringIO()

    assert main(["check", str(file)], said) == 1
    assert "pass it with --initial" in said.getvalue()
    assert main(["check", str(file), "--initial", "0"], io.StringIO()) == 0
    assert main(["check", str(file), "--initial", "zero"], io.StringIO()) == 2


def test_a_kind_outside_the_model_is_refused_by_name() -> None:
    history = [Operation(client="a", key="x", kind="increment", start=0, end=1)]

    with pytest.raises(HistoryMalformed, match="increment"):
        check(history, RegisterModel())


def test_an_unreadable_file_is_an_error_and_no_verdict(tmp_path: Path) -> None:
    assert main(["check", str(tmp_path / "absent")], io.StringIO()) == 2


def test_edn_values_are_read() -> None:
    assert parse_edn('{:a [1 -2.5 nil true] "t\\n" #{:x}, #inst "2020" (a b)}') == {
        "a": [1, -2.5, None, True],
        "t\n": ["x"],
        "2020": ["a", "b"],
    }


@pytest.mark.parametrize("text", ["", "[", "{:a}", "[1)", "1 2", "]"])
def test_broken_edn_is_refused(text: str) -> None:
    with pytest.raises(EdnMalformed):
        parse_edn(text)


@pytest.mark.parametrize("text", ["[1 ; 2]", "[1 " + ";" * 40, "#tag " * 5000, "#_" * 5000], ids=lambda text: text[:8])
def test_edn_that_ends_in_a_comment_or_a_prefix_is_refused(text: str) -> None:
    with pytest.raises(EdnMalformed):
        parse_edn(text)


def test_edn_comments_and_hidden_values_are_skipped() -> None:
    assert parse_edn("#_0 [1 ; 2]\n #_ #_ 3 [4] 5 #_6] ; 7") == [1, 5]
