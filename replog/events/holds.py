"""The rules for named consumers: who holds one, and how far it has come.

`replog.events.pools` has those that only concern shared consumers.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from replog.errors import AlreadyCommitted, ConfigError, LeaseLost
from replog.events import protocol
from replog.events.backlogs import Backlogs
from replog.events.head import ConsumerState
from replog.events.ledger import Ledger
from replog.events.pools import Loss, Output, Pools
from replog.events.protocol import Refusal
from replog.events.removals import Removals
from replog.events.rules import Rules
from replog.events.setbacks import Setbacks
from replog.events.streams import Deletion
from replog.events.values import ConsumerInfo

_NOBODY: Final = protocol.NUMBER_MAX
"""A holder's number that no client draws."""
_SURVEYED_AT_ONCE: Final = 32


class Holds:
    """All consumers of one `Ledger`. A method that raises `Refusal` has changed nothing."""

    def __init__(self, ledger: Ledger) -> None:
        self._ledger, self._head = ledger, ledger.head
        self._consumers = ledger.head.consumers
        self._backlogs = Backlogs(ledger)
        self.removals = Removals(ledger, self._backlogs)
        self.pools = Pools(ledger, self.removals)
        self._next_expiry = self._first_expiry()
        """No holder of a whole consumer loses it before this cluster time."""
        self._losses: dict[str, Loss] = {}
        self._unsurveyed: list[str] = []
        self._deleted = {each: ledger.store.view.deletion(each).version for each in self._head.consumed_streams()}
        """The last deleted version of each stream that has a consumer.

        It is only for the lag, since it outlasts a forgotten deletion until the node restarts.
        """

    @property
    def next_expiry(self) -> int | None:
        """No hold of either kind expires before this cluster time."""
        if not (deadlines := self.pools.deadlines):
            return self._next_expiry
        return min(deadlines.values() if self._next_expiry is None else (self._next_expiry, *deadlines.values()))

    # -- both kinds of consumer -------------------------------------------------------------------

    def claim(self, claim: protocol.Claim, time: int, rules: Rules) -> int | None:
        name, consumer = claim.consumer, self._consumers.get(claim.consumer)
        prefix, is_shared = (claim.prefix, claim.is_shared) if isinstance(claim, protocol.Join) else ("", False)
        created = f"with which consumer {name!r} was created"
        self.removals.touch(name)
        if consumer is None:
            consumer = self._consumers[name] = ConsumerState(
                claim.stream, self._ledger.start(claim.stream, claim.start) - 1
            )
            self.removals.touch(name)
            if prefix:
                self._ledger.extension().prefixes[name] = prefix
            if claim.stream is not None:
                self._deleted[claim.stream] = self._ledger.store.view.deletion(claim.stream).version
        elif consumer.stream != claim.stream:
            raise Refusal(ConfigError, "stream", claim.stream, f"{consumer.stream!r}, {created}")
        elif self._head.prefix_of(name) != prefix:
            raise Refusal(ConfigError, "prefix", prefix, f"{self._head.prefix_of(name)!r}, {created}")
        elif name in self.pools.by_name and not is_shared:
            raise Refusal(ConfigError, "shared", is_shared, f"True, since workers share consumer {name!r}")
        elif consumer.holder not in (None, claim.holder):
            return None
        elif consumer.follows_oldest:
            if rules.tracks_setbacks and name not in self.pools.by_name and (missed := self._missed(consumer)):
                self._ledger.extension().setbacks.setdefault(name, Setbacks()).expired += missed
            consumer.move_to(self._ledger.start(consumer.stream))
        if is_shared:
            self.pools.share(name)
        else:
            consumer.holder, consumer.ttl_ms = claim.holder, claim.ttl_ms
            self._extend(consumer, time)
            if rules.tracks_setbacks and prefix and 1 < self._head.oldest.position == consumer.committed + 1:
                # In a log that is at its limit, that position is gone before the holder reads it.
                return self._backlogs.first(name, consumer.committed + 1, self._head.last_position + 1)
        return consumer.committed + 1

    def _next_unseen(self, name: str) -> int:
        pool = self.pools.by_name.get(name)
        return self._consumers[name].committed + 1 if pool is None else pool.state.next_number

    def check_commit(self, commit: protocol.Commit, output: Output) -> None:
        self.removals.touch(commit.consumer)
        if commit.consumer in self.pools.by_name:
            self.pools.check_commit(commit, output)
            return
        consumer = self._held(commit.consumer, commit.holder)
        self._head.check_anchor(commit.anchor)
        if commit.number <= consumer.committed and output:
            raise Refusal(AlreadyCommitted, commit.consumer, commit.anchor.position)

    def commit(self, commit: protocol.Commit, output: Output) -> None:
        """Store a commit that has passed `check_commit`. `output` is searched for a dead letter."""
        if commit.consumer in self.pools.by_name:
            self.pools.commit(commit, output)
        else:
            consumer = self._consumers[commit.consumer]
            consumer.progress = max(consumer.committed, commit.number)

    def reset(self, reset: protocol.ResetConsumer, *, may_follow_oldest: bool) -> bool:
        """A holder loses the consumer, but may be at work until its hold would have expired."""
        if (consumer := self._consumers.get(reset.consumer)) is None:
            return False
        self.removals.touch(reset.consumer)
        start = self._ledger.start(consumer.stream, reset.start)
        # In a log that is at its limit, the oldest record is gone before the next holder arrives.
        consumer.progress = -start if reset.start is None and may_follow_oldest else start - 1
        if consumer.holder is not None:
            consumer.holder = _NOBODY
        if reset.consumer in self.pools.by_name:
            self.pools.restart(reset.consumer, start)
        else:
            self._setbacks.pop(reset.consumer, None)
        return True

    def accept_loss(self, name: str) -> bool:
        """As a reset to the oldest record, for a consumer or a lane that is behind that."""
        if (consumer := self._consumers.get(name)) is None:
            return False
        self.removals.touch(name)
        if name in self.pools.by_name:
            self.pools.accept_loss(name, self._ledger.start(consumer.stream))
        elif self._missed(consumer):
            self.reset(protocol.ResetConsumer(name, None), may_follow_oldest=True)
        else:
            self._setbacks.pop(name, None)
        return True

    def delete(self, name: str) -> bool:
        self.pools.delete(name)
        self._setbacks.pop(name, None)
        self._losses.pop(name, None)
        self._backlogs.forget(name)
        self.removals.forget(name)
        if self._head.extension is not None:
            self._head.extension.prefixes.pop(name, None)
        consumer = self._consumers.pop(name, None)
        self._deleted = {each: self._deleted[each] for each in self._head.consumed_streams()}
        return consumer is not None

    def delete_stream(self, command: protocol.DeleteStream, rules: Rules) -> bool:
        """Delete records, and take them from the consumers. A loss stays counted."""
        stream, pools = command.stream, self.pools
        losses = pools.losses_in(stream) if rules.tracks_setbacks else {}
        deletion = self._ledger.delete(stream, command.before_version, command.expected_version)
        if deletion is not None:
            if stream in self._deleted:
                self._deleted[stream] = deletion.version
            pools.stream_deleted(stream, deletion, rules)
            self._backlogs.stream_deleted(stream, deletion.before)
        elif command.before_version is None and rules.tracks_setbacks:
            # A forgotten stream has nothing to hide, but a dead letter could bring a record back.
            newest = self._ledger.newest(stream)
            pools.stream_deleted(stream, Deletion(self._head.last_position + 1, newest, newest), rules)
        if any(losses.values()):
            pools.keep_losses(losses, pools.losses_in(stream))
        return deletion is not None

    def void(self) -> None:
        """Let no present holder commit. Others still wait until its hold would have expired."""
        for consumer in self._holders():
            consumer.holder = _NOBODY
        for pool in self.pools.by_name.values():
            pool.void()

    def expire(self, time: int) -> None:
        if self._next_expiry is not None and time >= self._next_expiry:
            for consumer in self._holders():
                if consumer.expires_at <= time:
                    consumer.holder = None
            self._next_expiry = self._first_expiry()

    def _first_expiry(self) -> int | None:
        return min((each.expires_at for each in self._holders()), default=None)

    def survey(self, *, is_complete: bool) -> dict[str, Loss]:
        """Update the lags of prefixes, and return what the consumers have lost.

        Each consumer costs a lookup, and the node asks for its warnings several times a second.
        Unless `is_complete`, a large number of them is therefore examined in turns.
        """
        self.removals.catch_up()
        for name in self._head.extension.prefixes if self._head.extension is not None else ():
            self._backlogs.refresh(name, max(self._next_unseen(name), self._head.oldest.position))
        if is_complete or not self._unsurveyed:
            self._unsurveyed = list(self._consumers)
        turn = slice(None if is_complete else _SURVEYED_AT_ONCE)
        for name in self._consumers.keys() & self._unsurveyed[turn]:
            if (loss := self.pools.loss(name) if name in self.pools.by_name else self._loss(name)).records:
                self._losses[name] = loss
            else:
                self._losses.pop(name, None)
        del self._unsurveyed[turn]
        return self._losses

    def describe(self, losses: Mapping[str, Loss]) -> list[ConsumerInfo]:
        """Return each consumer's progress from memory, since metrics may run in any thread."""
        found = []
        for name, each in sorted(self._consumers.copy().items()):
            committed, seen, waiting, is_held = each.committed, each.committed, 0, each.holder is not None
            expired, letters = losses[name].records if name in losses else 0, 0
            backoffs: list[int] = []
            if (pool := self.pools.by_name.get(name)) is not None:
                committed, seen = pool.first_unfinished - 1, pool.state.next_number - 1
                waiting, is_held, letters = pool.waiting, pool.is_held, pool.setbacks.letter_count
                backoffs = pool.backoff_deadlines
            oldest = self._head.oldest.position
            if name in self.removals.carried:  # this thread may not catch up
                committed, seen = committed if waiting else oldest - 1, oldest - 1
            if prefix := self._head.prefix_of(name):
                has_lost = seen + 1 < oldest and not each.follows_oldest
                unseen = self._backlogs.count(name, max(seen + 1, oldest)) + has_lost
            elif each.stream is None:
                unseen = self._head.last_position - seen
            else:
                unseen = self._ledger.versions.get(each.stream, seen) - max(seen, self._deleted.get(each.stream, 0))
            progress = name, each.stream, committed, waiting + unseen, is_held, prefix, pool is not None
            next_attempt_ms = self._head.unix_ms_at(min(backoffs)) if backoffs else None
            found.append(ConsumerInfo(*progress, expired, letters, len(backoffs), next_attempt_ms))
        return found

    # -- a consumer with one holder ---------------------------------------------------------------

    def renew(self, renew: protocol.Renew, time: int) -> bool | None:
        self._extend(consumer := self._held(renew.consumer, renew.holder), time)
        return consumer.follows_oldest or None

    def release(self, release: protocol.Release) -> None:
        self._held(release.consumer, release.holder).holder = None

    def is_free(self, name: str) -> bool:
        return name not in self._consumers or self._consumers[name].holder is None

    @property
    def _setbacks(self) -> dict[str, Setbacks]:
        return {} if self._head.extension is None else self._head.extension.setbacks

    def _missed(self, consumer: ConsumerState) -> int:
        return self._ledger.expired_from(consumer.stream, consumer.committed + 1)

    def _loss(self, name: str) -> Loss:
        """A holder may have received the expired records, so they count only once it has left."""
        consumer = self._consumers[name]
        missed = self._missed(consumer) if consumer.holder is None else 0
        skipped = self._setbacks[name].expired if name in self._setbacks else 0
        is_stopped = missed > 0 and not consumer.follows_oldest
        return Loss(skipped + missed, is_stopped, is_upper_bound=bool(self._head.prefix_of(name)))

    def _held(self, name: str, holder: int) -> ConsumerState:
        consumer = self._consumers.get(name)
        if consumer is None or consumer.holder != holder:
            raise Refusal(LeaseLost, f"the consumer {name!r}")
        return consumer

    def _extend(self, consumer: ConsumerState, time: int) -> None:
        consumer.expires_at = time + consumer.ttl_ms
        if self._next_expiry is None or consumer.expires_at < self._next_expiry:
            self._next_expiry = consumer.expires_at

    def _holders(self) -> list[ConsumerState]:
        return [each for each in self._consumers.values() if each.holder is not None]
