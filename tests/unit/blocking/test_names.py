"""The classes for threads have the methods, parameters and results of those for asyncio."""

from __future__ import annotations

import inspect
import re
from collections.abc import Callable
from typing import Any

import pytest

import replog
from replog import blocking, events, kv
from replog.blocking.access import Caller
from replog.blocking.recipes import Working
from replog.client import object_access as access
from replog.objects import caller, changes
from replog.objects.recipes import barriers, lease, lock, queue

OF_THE_NODE_ITSELF = {"propose_again", "connect_in"}
"""What only replog's own services and its event loop can use."""
FOR_SUBCLASSES = {"ask"}
"""A synonym of `execute`, which subclasses of the store's asyncio client override."""
WITH_PLAIN_FUNCTIONS = {"lead", "work", "watch"}
"""With threads, these take another kind of function, and return another kind of future."""
PAIRS = [
    (replog.Node, blocking.Node),
    (replog.Node, replog.ThreadedNode),
    (replog.ReplogClient, blocking.ReplogClient),
    (caller.Caller, Caller),
    (events.EventLog, blocking.EventLog),
    (events.Consumer, blocking.Consumer),
    (kv.KeyValueClient, blocking.KeyValueClient),
    (kv.KeyValueLock, blocking.KeyValueLock),
    (lock.Lock, blocking.Lock),
    (lock.ReadWriteLock, blocking.ReadWriteLock),
    (lease.Lease, blocking.Lease),
    (queue.Working, Working),
    (changes.Changes, blocking.Changes),
    (barriers.Barrier, blocking.Barrier),
    (barriers.DoubleBarrier, blocking.DoubleBarrier),
]
ASYNC_NAMES = {"__aenter__": "__enter__", "__aexit__": "__exit__", "__aiter__": "__iter__", "__anext__": "__next__"}


def names(cls: type) -> set[str]:
    """What a program may use of a class."""
    special = {name for name in (*ASYNC_NAMES, *ASYNC_NAMES.values()) if hasattr(cls, name)}
    return {name for name in dir(cls) if not name.startswith("_")} | special


def parameters(function: Callable[..., Any]) -> list[str]:
    """Names, kinds, types and defaults, and the result as a thread gets it."""
    signature = inspect.signature(function)
    result = re.sub(r"^(?:Coroutine\[Any, Any, (.*)\]|Async(Iterator.*))$", r"\1\2", str(signature.return_annotation))
    result = re.sub(r"^Async(Generator.*)\]$", r"\1, None]", result)
    given = [
        str(each).replace("Awaitable[_R]", "_R").replace("AsyncNode", "Node")
        for each in signature.parameters.values()
        if each.name != "idempotent"
    ]
    return [*given, re.sub(r"\b(queue|lease|changes|asyncio)\.", "", result)]


@pytest.mark.parametrize(("own", "other"), PAIRS, ids=lambda cls: f"{cls.__module__}.{cls.__name__}")
def test_what_threads_use_has_the_names_and_signatures_of_asyncio(own: type, other: type) -> None:
    to_thread = not issubclass(other, access.ObjectAccess)
    renamed = {name: ASYNC_NAMES.get(name, name) if to_thread else name for name in names(own)}
    lacking = set(renamed.values()) - names(other) - OF_THE_NODE_ITSELF - FOR_SUBCLASSES
    differing = {
        name: (parameters(getattr(own, name)), parameters(getattr(other, mine)))
        for name, mine in renamed.items()
        if callable(getattr(own, name))
        and not (to_thread and name in WITH_PLAIN_FUNCTIONS)
        and mine in names(other)
        and parameters(getattr(own, name)) != parameters(getattr(other, mine))
    }

    assert lacking == set()
    assert differing == {}


@pytest.mark.parametrize(("own", "other"), PAIRS[:3], ids=lambda cls: f"{cls.__module__}.{cls.__name__}")
def test_they_are_made_with_the_same_arguments(own: type, other: type) -> None:
    of_asyncio = parameters(own.__init__)  # type: ignore[misc]
    expected = [text for text in of_asyncio if not text.startswith("clock")]

    assert parameters(other.__init__) == expected  # type: ignore[misc]


@pytest.mark.parametrize("cls", [blocking.Node, replog.ThreadedNode])
def test_nodes_have_the_attributes_that_the_asyncio_node_sets(cls, tmp_path):
    cluster = replog.ClusterConfig(initial_members={"n1": "127.0.0.1:7000"})
    node = cls(cluster, replog.NodeConfig(node_id="n1", data_dir=str(tmp_path)), replog.objects.Counter())
    public = {name: value for name, value in vars(node._inner).items() if not name.startswith("_")}

    assert {name: getattr(node, name, None) for name in public} == public


@pytest.mark.parametrize("cls", [other for _, other in PAIRS[:3]], ids=lambda cls: f"{cls.__module__}.{cls.__name__}")
def test_each_method_says_what_it_does(cls: type) -> None:
    silent = {name for name in names(cls) if callable(getattr(cls, name)) and not name.startswith("__")}

    assert {name for name in silent if not getattr(cls, name).__doc__} == set()
