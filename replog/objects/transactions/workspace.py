"""`Workspace`: the working copies of a node's objects, and the calls that run on them."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from inspect import CO_ASYNC_GENERATOR, CO_COROUTINE, CO_GENERATOR
from traceback import walk_tb
from types import FrameType
from typing import Any, Final, TypeVar

from replog.objects.calls import HOW_TO_FIT, RESULT_ERRORS, UnfitResult
from replog.objects.copying import IMMUTABLE
from replog.objects.encoding.converters import Mismatch
from replog.objects.encoding.values import describe
from replog.objects.hosted import Hosted
from replog.objects.replicated import Replicated, set_state
from replog.objects.transactions import mappings, sequences, sets  # noqa: F401 - they register their classes
from replog.objects.transactions.annotations import UNCHECKED, Annotation, Attributes
from replog.objects.transactions.commit import Commit
from replog.objects.transactions.layouts import Layout
from replog.objects.transactions.mappings import TrackedMapping
from replog.objects.transactions.savepoints import Savepoint
from replog.objects.transactions.tracking import TRACKED, UNSHARED, Context, Tracked
from replog.objects.transactions.values import KINDS, is_same, plain_copy

_R = TypeVar("_R")
_RESUMABLE: Final = CO_GENERATOR | CO_COROUTINE | CO_ASYNC_GENERATOR
_EXHAUSTION: Final = (RecursionError, MemoryError)


Effect = tuple[int, Sequence[Hosted]]
"""The `Commit.checksum` of a command, and the objects that it has changed."""


class ReadHasChanged(Exception):
    """A call that may only read has changed the attribute that the argument names."""


class Workspace(Context):
    """Runs one call at a time, in the thread whose `step.workspace` it is."""

    __slots__ = ("_annotations", "_failure", "_roots", "_stored_of", "owner", "sources", "used")

    def __init__(self, owner: object, stored_of: Callable[[Hosted], dict[str, Any]]) -> None:
        """`owner` tells the handles of its node from others. `stored_of` returns a stored state."""
        super().__init__()
        self.owner = owner
        self.used: dict[Hosted, TrackedMapping] = {}
        """The working attributes of each object that the running call has used."""
        self.sources: dict[Hosted, object] | None = None
        """Unless it is None, it collects the objects that calls have used."""
        self._stored_of = stored_of
        self._roots: dict[Hosted, TrackedMapping] = {}
        self._annotations: dict[Hosted, Annotation] = {}
        self._failure: BaseException | None = None
        """What an inner command has raised whose changes are still in the working copy."""

    def attributes(self, hosted: Hosted) -> TrackedMapping:
        """Return the working attributes of an object, for the running call."""
        if (root := self._roots.get(hosted)) is None:
            root = self._roots[hosted] = TRACKED[dict]._of(self._stored_of(hosted), self)
            if not self.is_tracking:  # even a frozen record needs a copy
                root._is_flat = root._is_copied = False
        self.used[hosted] = root
        return root

    def forget(self, hosted: Hosted) -> None:
        """Drop the working copy of an object, whose stored state has been replaced."""
        self._roots.pop(hosted, None)

    @contextmanager
    def untracked(self, is_wanted: bool) -> Iterator[None]:
        """If `is_wanted`, give the calls in this block whole copies; see `Context.is_tracking`."""
        if not is_wanted:
            yield
            return
        kept, self._roots, self.is_tracking = self._roots, {}, False
        try:
            yield
        finally:
            current = {each: root for each, root in kept.items() if root._stored is vars(each.instance)}
            self._roots, self.is_tracking = current, True

    # -- calls ------------------------------------------------------------------------------------

    def run(self, function: Callable[..., Any], arguments: Sequence[Any], finish: Callable[[Any], _R]) -> _R:
        """Run a call, and return `finish` of its result. `commit` or `discard` must follow.

        If the call raises, or `UnfitResult` is raised for `finish`, its changes are discarded.
        """
        self._failure = None
        try:
            result = function(*arguments)
            if self._failure is not None:
                raise self._failure  # noqa: TRY301 - it needs the same rollback
            return _finished(finish, result)
        except BaseException as error:
            result = self._failure = None
            _detach(error)
            self.discard(is_damaged=not isinstance(error, Exception) or isinstance(error, _EXHAUSTION))
            raise

    def prepare(self) -> tuple[Commit, Effect]:
        """Check the changes of a command. Raises `TypeError`, and then has discarded them."""
        commit, changed = Commit(self), []
        try:
            for hosted, root in self.used.items():
                before = commit.checksum
                if (annotation := self._annotations.get(hosted)) is None:
                    annotation = self._annotations[hosted] = Attributes(hosted.state.codecs, hosted.state.required)
                if (stored := root._settle(commit, annotation, 0)) is not root._stored:
                    commit.writes.append((set_state, (hosted.instance, stored)))
                if commit.checksum != before:
                    changed.append(hosted)
                    hosted.changes += 1
        except BaseException as error:
            problem = _problem(error, hosted) if isinstance(error, Mismatch | RecursionError) else None
            commit.writes.clear()
            root = None  # it would count as an alias
            _detach(error)
            self.discard(is_damaged=not isinstance(error, Mismatch))
            if problem is None:
                raise
            raise TypeError(problem) from None
        return commit, (commit.checksum, changed)

    def commit(self) -> Effect:
        """Store the changes of a command. Raises as `prepare` does."""
        commit, effect = self.prepare()
        self.store(commit)
        return effect

    def store(self, commit: Commit) -> None:
        """Carry out what `prepare` has returned."""
        commit.apply()
        self._renew()

    def read(self, function: Callable[..., Any], arguments: Sequence[Any], finish: Callable[[Any], _R]) -> _R:
        """Run a call that must not change the state. Raises `ReadHasChanged`."""
        self.is_reading = True
        try:
            result = self.run(function, arguments, finish)
            try:
                if all(map(_is_clean, self.used.values())):
                    self._end()
                    return result
                changed = self.first_change()
            except BaseException:  # such as the interrupt at a query's deadline
                self.discard(is_damaged=True)
                raise
            self.discard()
        finally:
            self.is_reading = False
        if changed:
            raise ReadHasChanged(changed)
        return result

    def first_change(self) -> str:
        """Name an attribute that the running call has changed; empty if it has changed none."""
        for hosted, root in self.used.items():
            for name in sorted(
                {*(root if root._is_scanned or root._is_watched else root._touched or ()), *(root._removed or ())}
            ):
                with suppress(Mismatch, RecursionError, KeyError):
                    working, stored, trial = dict.__getitem__(root, name), root._stored[name], Commit(self)
                    trial.settle(name, working, stored, UNCHECKED, 0)
                    if not trial.checksum or is_same(working, stored):  # the call may have undone its change
                        continue
                return f"{hosted.name}.{name}"
        return ""

    def discard(self, *, is_damaged: bool = False) -> None:
        """Undo the running call. `is_damaged` says that it may have ended inside a container."""
        for hosted in self.used:
            hosted.handle._replog_cache = None
        if is_damaged:
            self._drop()
        else:
            self._renew()

    def _renew(self) -> None:
        try:
            for root in self.used.values():
                root._renew()
        except BaseException as error:
            self._drop()
            if not isinstance(error, Exception):
                raise
        root = None  # type: ignore[assignment]  # it would count as an alias
        self._end()

    def _drop(self) -> None:
        for hosted in self.used:
            self.forget(hosted)
        self.used.clear()
        self.stop_watching()
        self.savepoint = None

    def _end(self) -> None:
        used, roots = self.used, self._roots
        for hosted in used:
            if sys.getrefcount(used[hosted]) > UNSHARED + 1:  # the program has kept `vars(self)`
                del roots[hosted]
        if self.sources is not None:
            self.sources |= dict.fromkeys(used)
        used.clear()
        self.stop_watching()

    # -- inner commands ---------------------------------------------------------------------------

    def run_inner(self, function: Callable[..., Any], instance: Replicated, args: Any, kwargs: Any) -> Any:
        """Run a command that another one has called, and undo it if it raises."""
        if not _may_be_caught(sys._getframe(2)):
            try:
                return function(instance, *args, **kwargs)
            except BaseException as error:
                self._failure = error  # in case C code catches it, as `hasattr` does
                raise
        return self._run_with_savepoint(function, instance, args, kwargs)

    def _run_with_savepoint(self, function: Callable[..., Any], instance: Replicated, args: Any, kwargs: Any) -> Any:
        outer, failure = self.savepoint, self._failure
        assert outer is None or isinstance(outer, Savepoint)
        savepoint = Savepoint(outer, may_thaw=not self.is_tracking)
        savepoint.keep([instance, *args, *kwargs.values()])
        self.savepoint = savepoint
        try:
            return function(instance, *args, **kwargs)
        except BaseException as error:
            _clear_frames(error)
            self.savepoint = None
            self._failure = failure if savepoint.roll_back() else error
            for hosted in self.used:
                hosted.handle._replog_cache = None
            raise
        finally:
            self.savepoint = outer


_BOUNDARIES: Final = (Workspace.run.__code__, Workspace._run_with_savepoint.__code__)


def _may_be_caught(frame: FrameType | None) -> bool:
    """Whether a function has a `try` or a `with` between `frame` and the next rollback.

    If none has, an inner command needs no savepoint of its own.
    """
    while frame is not None:
        code = frame.f_code
        if code.co_exceptiontable:
            if code is _BOUNDARIES[0] or code is _BOUNDARIES[1]:
                return False
            if code is not Workspace.run_inner.__code__:
                return True
        frame = frame.f_back
    return True


def _is_clean(root: TrackedMapping) -> bool:
    return root._is_clean()


def _finished(finish: Callable[[Any], _R], result: Any) -> _R:
    """A codec takes only plain containers, but most results have none of the working copy."""
    if type(result) in IMMUTABLE or not (isinstance(result, Tracked) or isinstance(KINDS[type(result)], Layout)):
        try:
            return finish(result)
        except RESULT_ERRORS:
            pass  # the copy decides
    elif isinstance(result, Tracked) and result._stored is not None and result._is_clean():
        with suppress(*RESULT_ERRORS):
            return finish(result._stored)
    try:
        return finish(result := plain_copy(result))
    except RESULT_ERRORS as error:
        raise UnfitResult(result) from error


def _problem(error: BaseException, hosted: Hosted) -> str:
    if not isinstance(error, Mismatch):
        return f"a value in {hosted.name} cannot be stored: it contains itself, or is nested too deeply"
    name, _, rest = error.path.removeprefix("['").partition("']")
    error.path = f".{name}{rest}" if name else ""
    return f"a value cannot be stored: {describe(error, hosted.name)}. {HOW_TO_FIT}"


def _detach(error: BaseException) -> None:
    """Let an exception keep the values that it was raised with, and no part of the working copy."""
    _clear_frames(error)
    with suppress(Exception):  # the application's exception may fail in many ways
        if not IMMUTABLE.issuperset(map(type, error.args)):
            error.args = plain_copy(error.args)
        vars(error).update(plain_copy(vars(error)))


def _clear_frames(error: BaseException) -> None:
    """Drop the variables of a failed call. That ends its generators, and runs their `finally`."""
    seen: set[int] = set()
    each: BaseException | None = error
    while each is not None and id(each) not in seen:
        seen.add(id(each))
        for frame, _ in walk_tb(each.__traceback__ and each.__traceback__.tb_next):
            if not frame.f_code.co_flags & _RESUMABLE:
                with suppress(RuntimeError):  # it is still running
                    frame.clear()
        each = each.__context__
