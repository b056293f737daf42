"""An embedded node's side of `replog.client.ordered`."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import Final

from replog.client.futures import set_error, set_result, set_results
from replog.client.ordered import OrderedProposals
from replog.client.requests import BATCH_BYTES_MAX, BatchCall, Result
from replog.errors import OutcomeUnknown
from replog.net.scheduling import Tasks
from replog.node.driver.waiters import error_of
from replog.validation.arguments import SECONDS_MAX

ProposeMany = Callable[[Sequence[bytes]], Awaitable[list[Result]]]
_ONLY_BYTES: Final = {bytes}


class LocalCall(BatchCall):
    """A batch for `Node.propose_many`, which retries until the outcome is known."""

    what = "propose"
    is_traced = False

    def __init__(self) -> None:
        super().__init__(timeout=SECONDS_MAX, on_failure=BatchCall.end)

    async def run(self, propose_many: ProposeMany) -> None:
        self.drop_abandoned()
        if self.over:
            return
        self.open, self.in_flight = False, True
        try:
            results = await propose_many(self.items)
        except Exception as error:  # noqa: BLE001 - the callers get it
            self.end(error)
        except BaseException:
            self.end(OutcomeUnknown("the proposal was cancelled; the command may still be committed"))
            raise
        else:
            self._deliver(results)
            self._finish()

    def _deliver(self, results: list[Result]) -> None:
        if set(map(type, results)) == _ONLY_BYTES:
            set_results(self.futures, results)  # type: ignore[misc]
            return
        for future, result in zip(self.futures, results, strict=True):
            if isinstance(result, bytes):
                set_result(future, result)
            else:
                set_error(future, error_of(result))


def ordered_proposals(propose_many: ProposeMany, entry_bytes_max: int) -> OrderedProposals[LocalCall]:
    """No batch of several commands exceeds `entry_bytes_max`, so an oversized one fails alone."""
    tasks = Tasks()

    def begin(call: LocalCall) -> None:
        tasks.start(call.run(propose_many), "replog-ordered-proposals")

    return OrderedProposals(LocalCall, begin, min(BATCH_BYTES_MAX, entry_bytes_max))
