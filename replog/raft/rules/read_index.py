"""Linearizable reads by ReadIndex (thesis 6.4) and by leader lease (thesis 6.4.1).

A read may be served at the leader's commit index if two conditions hold:

1. The leader has committed an entry of its own term, so its commit index is current.
2. It was still the leader after the read began, as shown by a quorum's replies to a later round.

One heartbeat round confirms all reads that were pending when it began. Rounds are numbered, and a
reply to one acknowledges all earlier ones. The next round starts when the previous one is
confirmed. A follower batches its reads in the same way, into one request to the leader.

That request was sent after its reads began, and has the follower's term. It therefore shows what a
reply to a round would. If the two nodes are a quorum, as among three voters, no round is needed.

A confirmed round also grants a lease. No node in that quorum votes for the minimum election timeout
after the round was *sent* (`State.lease_ticks_left`). For that time, less the clock drift, no other
leader can exist, and reads are served immediately. A leadership transfer lets nodes vote earlier,
so the first `TimeoutNow` ends all leases of the term. A membership change ends the current lease,
and a leader may also waive it (`replog.raft.rules.lease`).
"""

from __future__ import annotations

from replog.errors import Busy
from replog.raft.messages import AppendEntriesReply, ReadIndexReply, ReadIndexRequest
from replog.raft.progress import Progress
from replog.raft.quorum import VoteResult, majority_index, vote_result
from replog.raft.reads import Forwarded, Round
from replog.raft.ready import ReadReady
from replog.raft.rules import thrifty
from replog.raft.state import State
from replog.types import Index, NodeId, Role

REQUESTS_BITS = 24
"""A request number is `State.process_run` followed by this many bits of counter.

A bare counter would allow a stale read:

1. A follower sends request 1, and restarts.
2. It sends request 1 again, for a later read.
3. The reply to the first request arrives, with an index from before that read.
"""
_LEADER = Role.LEADER


# -- requests ------------------------------------------------------------------------------------


def ask(state: State, context: int) -> None:
    """Start a local read. Raises `Busy` above the limit."""
    reads = state.reads
    limit = state.config.reads_waiting_max
    if reads.count >= limit:
        raise Busy("reads waiting for their index", reads.count, limit)
    if state.role is _LEADER:
        reads.count += 1
        reads.waiting.append((None, context))
        state.sends_wanted = True
    elif state.leader is not None:
        reads.count += 1
        reads.asked.append(context)
    else:
        state.reads_ready.append(ReadReady(context=context, index=None))


def on_request(state: State, message: ReadIndexRequest) -> None:
    """Handle a follower's request for a read index."""
    reads = state.reads
    if state.role is not Role.LEADER or reads.count >= state.config.reads_waiting_max:
        state.before_sync.append(
            ReadIndexReply(
                source=state.node_id, target=message.source, term=state.term, context=message.context, read_index=None
            )
        )
        return
    if state.committed_in_term and _is_quorum_with(state, message.source):
        _answer(state, message.source, message.context, state.log.committed_index)
    else:
        reads.count += 1
        reads.waiting.append((message.source, message.context))
    if message.source in state.peers:
        state.peers[message.source].is_spared = False  # it needs the entries to serve the read
    state.sends_wanted = True


def _is_quorum_with(state: State, other: NodeId) -> bool:
    membership, votes = state.membership, {state.node_id: True, other: True}
    return vote_result(votes, membership.voters, membership.voters_outgoing) is VoteResult.WON


def on_reply(state: State, message: ReadIndexReply) -> Index:
    """Complete the reads that the leader has answered. Return their index, or else 0."""
    reads = state.reads
    forwarded = reads.forwarded.pop(message.context, None)
    if forwarded is None:
        state.ignore(message, "answer to no open read")
        return 0
    reads.count -= len(forwarded.contexts)
    for context in forwarded.contexts:
        state.reads_ready.append(ReadReady(context=context, index=message.read_index))
    return message.read_index or 0


def ask_for_commit(state: State) -> None:
    """Ask the leader for its commit index, by repeating an acknowledgement with `wants_commit`."""
    if state.role is Role.LEADER or state.leader is None:
        return
    log = state.log
    state.after_sync.append(
        AppendEntriesReply(
            source=state.node_id,
            target=state.leader,
            term=state.term,
            match_index=log.committed_index,
            last_index=log.last_index,
            wants_commit=True,
        )
    )


def forward(state: State) -> None:
    """Send all reads that came in since the last `Ready` in one request to the leader."""
    reads = state.reads
    if not reads.asked:
        return
    assert state.leader is not None
    if not reads.next_request:
        reads.next_request = (state.process_run << REQUESTS_BITS) + 1
    request = reads.next_request
    reads.next_request += 1
    reads.forwarded[request] = Forwarded(reads.asked)
    reads.asked = []
    state.before_sync.append(
        ReadIndexRequest(source=state.node_id, target=state.leader, term=state.term, context=request)
    )


def tick_follower(state: State) -> None:
    """Resend outstanding requests every heartbeat interval; fail them after an election timeout.

    The requests to a busy leader wait for it. They are resent less often, since they pile up there.
    """
    reads, config = state.reads, state.config
    for request, forwarded in list(reads.forwarded.items()):
        forwarded.age_ticks += 1
        resend_ticks = config.election_timeout_ticks_min if forwarded.excused_ticks else config.heartbeat_ticks
        if forwarded.age_ticks - forwarded.excused_ticks >= config.election_timeout_ticks_max or state.leader is None:
            del reads.forwarded[request]
            _refuse(state, forwarded.contexts)
        elif forwarded.age_ticks % resend_ticks == 0:
            state.before_sync.append(
                ReadIndexRequest(source=state.node_id, target=state.leader, term=state.term, context=request)
            )


# -- confirming ----------------------------------------------------------------------------------


def wants_round(state: State) -> bool:
    """Whether a new round should start immediately."""
    reads = state.reads
    return bool(reads.waiting) and not reads.rounds and state.committed_in_term


def begin_round(state: State) -> int:
    """Assign the pending reads to a new round, and return its number. The caller sends it."""
    reads = state.reads
    reads.round += 1
    if reads.waiting and state.committed_in_term:
        reads.rounds.append(Round(reads.round, state.log.committed_index, reads.waiting))
        reads.waiting = []
    if state.now_ticks is not None:
        reads.round_times.append((reads.round, state.now_ticks))
    return reads.round


def confirm(state: State) -> None:
    """Complete the reads of all rounds that a quorum has acknowledged."""
    reads = state.reads
    membership = state.membership
    confirmed = _confirmed(state, membership.voters, state.voter_peers)
    if membership.voters_outgoing:
        confirmed = min(confirmed, _confirmed(state, membership.voters_outgoing, state.voter_peers_outgoing))
    state.freshness.confirmed(state.term, confirmed)
    times = reads.round_times
    while times and times[0][0] <= confirmed:
        reads.lease_start = times.popleft()[1]
    rounds = reads.rounds
    while rounds and rounds[0].number <= confirmed:
        done = rounds.popleft()
        reads.count -= len(done.waiters)
        for asker, context in done.waiters:
            _answer(state, asker, context, done.index)
        thrifty.on_round(state, confirmed)
    if reads.waiting:
        state.sends_wanted = True


# -- leases --------------------------------------------------------------------------------------


def is_newest(state: State, applied_index: Index, now_ticks: int | None) -> bool:
    """Whether a state at `applied_index` holds all that any node had committed at `now_ticks`."""
    return applied_index >= state.log.committed_index and lease_is_valid(state, now_ticks)


def lease_is_valid(state: State, now_ticks: int | None) -> bool:
    """Whether no other leader can have been elected by the observed time `now_ticks`.

    This assumes that clock drift stays within the configured bound.
    """
    reads = state.reads
    config = state.config
    if state.role is not Role.LEADER or not config.check_quorum or state.timeout_now_sent:
        return False
    if reads.lease_start is None or now_ticks is None or not state.committed_in_term:
        return False
    # Clocks have a resolution of one tick. One more may have elapsed here, and one fewer at a voter
    # whose first tick came right after the heartbeat.
    elapsed_max = now_ticks - reads.lease_start + 1
    if elapsed_max > state.lease_ticks_max:
        return False
    promised_min = config.election_timeout_ticks_min - 1
    return elapsed_max * 100 <= promised_min * (100 - config.lease_drift_percent)


# -- failure -------------------------------------------------------------------------------------


def fail_all(state: State) -> None:
    """Fail all pending reads after a change of role, term or leader. Callers may retry."""
    reads = state.reads
    for done in reads.rounds:
        for asker, context in done.waiters:
            _answer(state, asker, context, None)
    for asker, context in reads.waiting:
        _answer(state, asker, context, None)
    for forwarded in reads.forwarded.values():
        _refuse(state, forwarded.contexts)
    _refuse(state, reads.asked)
    reads.rounds.clear()
    reads.waiting = []
    reads.forwarded = {}
    reads.asked = []
    reads.count = 0
    reads.round_times.clear()
    reads.lease_start = None
    thrifty.ask_all(state)


def _refuse(state: State, contexts: list[int]) -> None:
    reads = state.reads
    reads.count -= len(contexts)
    for context in contexts:
        state.reads_ready.append(ReadReady(context=context, index=None))


def _answer(state: State, asker: NodeId | None, context: int, index: Index | None) -> None:
    if asker is None:
        state.reads_ready.append(ReadReady(context=context, index=index))
    else:
        state.before_sync.append(
            ReadIndexReply(source=state.node_id, target=asker, term=state.term, context=context, read_index=index)
        )


def _confirmed(state: State, voters: tuple[NodeId, ...], peers: list[Progress]) -> int:
    """The newest round that a majority of `voters` has answered, the leader among them."""
    acked = [peer.acked_round for peer in peers]
    if state.node_id in voters:
        acked.append(state.reads.round)
    return majority_index(acked)
