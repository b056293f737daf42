"""Tells a slow store from a dead one, so that a stopping node waits only for the former."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Final, ParamSpec, TypeVar

from replog.backup.interface import BackupStore, Upload
from replog.backup.worker import Worker
from replog.errors import BackupStoreFailed

_P = ParamSpec("_P")
_T = TypeVar("_T")
_PROBED_NAME: Final = "probe"
"""No such file exists, but only a live server says so."""


class WatchedStore:
    """A `BackupStore` that knows how long its current call has waited. Calls must not overlap."""

    def __init__(self, store: BackupStore, *, is_bucket: bool) -> None:
        self._store, self._is_bucket = store, is_bucket
        self._called_at: float | None = None
        self.describe, self.locate = store.describe, store.locate
        self.children, self.files = self.watch(store.children), self.watch(store.files)
        self.is_folder, self.size = self.watch(store.is_folder), self.watch(store.size)
        self.read, self.delete = self.watch(store.read), self.watch(store.delete)
        self.keeps_versions = self.watch(store.keeps_versions)

    def upload(self, name: str, *, replace: bool = True, size_hint: int = 0) -> Upload:
        return _WatchedUpload(self.watch(self._store.upload)(name, replace=replace, size_hint=size_hint), self)

    def watch(self, call: Callable[_P, _T]) -> Callable[_P, _T]:
        def watched(*arguments: _P.args, **options: _P.kwargs) -> _T:
            self._called_at = time.monotonic()
            try:
                return call(*arguments, **options)
            finally:
                self._called_at = None

        return watched

    async def until_silent(self, seconds: float) -> None:
        """Return once a call has waited for `seconds` without any response from the store.

        A bucket takes megabytes in one request, whose progress is not visible. It counts as alive
        while it answers other requests, and the client's own timeouts end a request that is stuck.
        """
        while True:
            await asyncio.sleep(seconds / 16)
            if (called_at := self._called_at) is None:
                continue
            waited = time.monotonic() - called_at
            if self._is_bucket and waited > seconds / 4 and await self._answers_within(seconds * 3 / 4):
                continue
            if self._called_at == called_at and time.monotonic() - called_at >= seconds:
                return

    async def _answers_within(self, seconds: float) -> bool:
        with Worker() as worker, suppress(TimeoutError, BackupStoreFailed):
            async with asyncio.timeout(seconds):
                await worker.run(self._store.size, _PROBED_NAME)
            return True
        return False


class _WatchedUpload:
    def __init__(self, upload: Upload, store: WatchedStore) -> None:
        self.write, self.commit = store.watch(upload.write), store.watch(upload.commit)
        self.abort = store.watch(upload.abort)
