"""Whatever is asked, the store answers as a plain model does."""

from __future__ import annotations

import io
from collections.abc import Sequence
from itertools import pairwise

import pytest
from hypothesis import given
from hypothesis import strategies as st

from replog.kv.commands import (
    TO_THE_END,
    Command,
    InvalidCommand,
    Range,
    Transaction,
    decode_answer,
    encode_command,
)
from replog.kv.errors import KeyWrittenTwice, StoreRefusal
from replog.kv.store import KeyValueStore
from replog.kv.transactions import check_operation
from replog.types import CommandError

from .engines import on_both_engines  # noqa: F401
from .model import Model, Refused
from .operations import any_command, payloads, ranges, transactions
from .steps import tiny_steps

ALL = Range(key=b"\0", end=TO_THE_END)


def restored(store: KeyValueStore) -> KeyValueStore:
    sink = io.BytesIO()
    store.snapshot().write(sink)
    copy = KeyValueStore()
    copy.restore(io.BytesIO(sink.getvalue()))
    return copy


def answer(store: KeyValueStore, wanted: Range) -> object:
    try:
        return store.find(wanted).result
    except StoreRefusal as refusal:
        return type(refusal).__name__


def expected(model: Model, wanted: Range) -> object:
    try:
        return model.range(wanted)
    except Refused as refused:
        return str(refused)


steps = st.lists(st.tuples(any_command, st.sampled_from([0, 0, 0, 1000, 5000]), st.booleans()), max_size=14)


@pytest.mark.long
@given(steps, st.lists(ranges, min_size=1, max_size=3))
def test_the_store_does_what_the_model_does(steps: Sequence[tuple[Command, int, bool]], asked: list[Range]) -> None:
    store, model, time = KeyValueStore(), Model(), 0

    with tiny_steps():
        for index, (command, passes, is_replaced) in enumerate(steps, 1):
            if passes:
                time += passes
                store.advance(time)
                model.advance(time)
            (result,) = store.apply_batch(index, 1, time, [encode_command(command)])
            if isinstance(result, CommandError) and result.kind == KeyWrittenTwice.__name__:
                continue
            try:
                wanted: object = model.apply(command, time)
            except Refused as refused:
                wanted = str(refused)
            assert (result.kind if isinstance(result, CommandError) else decode_answer(result).result) == wanted
            assert store.revision == model.newest
            if is_replaced:
                store = restored(store)
            for each in (ALL, *asked):
                assert answer(store, each) == expected(model, each)

    for revision in range(max(1, model.compacted), model.newest + 1):
        assert answer(store, Range(key=b"\0", end=TO_THE_END, revision=revision)) == model.range(
            Range(key=b"\0", end=TO_THE_END, revision=revision)
        )
        changed = {each.key for each in store.versions.since(revision, 1_000) if each.revision == revision}
        before, after = model.revisions[revision - 1], model.revisions[revision]
        assert changed == {key for key in {*before, *after} if before.get(key) != after.get(key)}


@pytest.mark.long
@given(st.lists(payloads, max_size=12), st.lists(st.integers(0, 12), max_size=4))
def test_batches_may_be_cut_anywhere(commands: list[bytes], cuts: list[int]) -> None:
    whole, parts = KeyValueStore(), KeyValueStore()

    results = whole.apply_batch(1, 1, 0, commands)

    borders = sorted({0, len(commands), *(cut for cut in cuts if cut < len(commands))})
    in_parts = [
        result for start, end in pairwise(borders) for result in parts.apply_batch(start + 1, 1, 0, commands[start:end])
    ]
    assert list(map(repr, in_parts)) == list(map(repr, results))
    assert parts.state_digest() == whole.state_digest() == restored(whole).state_digest()
    assert parts.find(ALL) == whole.find(ALL)
    assert parts.history == whole.history


@pytest.mark.long
@given(transactions)
def test_what_can_never_be_done_is_refused_without_a_state(transaction: Transaction) -> None:
    """Whoever proposes can ask beforehand, and save an entry in the log."""
    (result,) = KeyValueStore().apply_batch(1, 1, 0, [encode_command(transaction)])
    said = result.kind if isinstance(result, CommandError) else ""

    try:
        check_operation(transaction)
        known = ""
    except (InvalidCommand, StoreRefusal) as refusal:
        known = type(refusal).__name__

    assert known == said or (not known and said in {"KeyUnknown", "LeaseUnknown", "RevisionInFuture"})
