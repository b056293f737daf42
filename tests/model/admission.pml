/* The rules of history in replog/replica/admission/table.py, under the same names. */

mtype = { accept, refuse, fence_alone, fence_all }

/* Meeting.relation */
#define IS_SAME(a, b) (!IS_BLANK(a) && !IS_BLANK(b) && (NO_HISTORY_ID || HISTORY(a) == HISTORY(b)))
#define SHARE(a, b, n) (RECORDED(a, n % NODES) && RECORDED(a, n % NODES) == RECORDED(b, n % NODES))
#define ARE_STRANGERS(a, b) (log[a] && log[b] && !SHARE(a, b, 0) && !SHARE(a, b, 1) && !SHARE(a, b, 2))
#define WOULD_LEAD(a, b) (IN(a, leaders) && term[a] >= term[b])
#define DIFFER(a, b) (!IS_BLANK(a) && !IS_BLANK(b) && !IS_SAME(a, b))
#define IS_FOREIGN(a, b) (DIFFER(a, b) && (bound[a] && bound[b] || EPOCH(a) != EPOCH(b) || ARE_STRANGERS(a, b) || \
    is_forked || !NO_OUTDATES && (bound[a] && WOULD_LEAD(b, a) || bound[b] && WOULD_LEAD(a, b))))

#define IS_OVERWRITTEN(e, n) (!HAS(log[n], e) && (INDEX(log[n]) >= INDEX(e) || TERM(log[n]) > TERM(e)))
#define CONTRADICTS(n, peer) (IS_OVERWRITTEN(known[peer], n) && \
    (INDEX(known[peer]) <= INDEX(known[n]) && HAS(log[n], known[n]) || WOULD_LEAD(n, peer)))
#define LACKS_WRITES(n, peer) (!HAS(log[peer], known[peer]) || writes & PATH(log[peer]) & ~PATH(log[n]))

/* Meeting.is_forked. Entries of one term that diverge are from two leaders, with two nonces. */
inline compare_logs(a, b) {
    is_forked = CONTRADICTS(a, b) || CONTRADICTS(b, a);
    EACH_ENTRY(i, PATH(log[a]) | BIT(known[a])) EACH_ENTRY(j, (PATH(log[b]) | BIT(known[b])) & ~PATH(i))
        WHEN(!NO_NONCE && TERM(i) == TERM(j) && DIVERGE(i, j) && (HAS(log[a], i) || HAS(log[b], j)), is_forked = true)
    END; END
}

/* The rule `copy`, and the condition of `superseded` that the peer has answered at its address. */
#define IGNORES(n, peer) (!NO_COPY && IS_COPY(peer))

/* Within a d_step, the first row that applies decides. */
inline decide(n, peer) {
    if
    :: IGNORES(n, peer) -> /* copy */
        verdict[n] = refuse;
        NOTE(original_serves_beside_copy, n)
    :: !NO_SUPERSEDED && IS_FOREIGN(n, peer) && EPOCH(peer) > EPOCH(n) && IN(peer, VOTERS(n)) &&
       (!IS_REPLACED(peer, n) || !NO_PARENT && HAS(HISTORY(peer), HISTORY(n))) ->
        verdict[n] = fence_all
    :: !NO_USURPER && (IS_FOREIGN(n, peer) || !NO_UNBOUND_USURPER && DIFFER(n, peer) && bound[peer]) &&
       IS_FOUNDER(n) && !IN(peer, fenced) && IS_REPLACED(n, peer) && !IS_REPLACED(peer, n) ->
        verdict[n] = fence_all;
        GOAL(second_cluster_is_fenced, acknowledged & PATH(log[n]) && acknowledged & PATH(log[peer]))
    :: !NO_FOREIGN && IS_FOREIGN(n, peer) ->
        verdict[n] = refuse
    :: IS_SAME(n, peer) && IN(peer, spreading) -> /* fence_spread, which only larger clusters need */
        verdict[n] = fence_all
    :: IN(n, fenced) || IN(peer, fenced) ->
        verdict[n] = refuse
    :: !NO_FORK && is_forked &&
       (LACKS_WRITES(n, peer) || INDEX(known[n]) <= INDEX(known[peer]) && !LACKS_WRITES(peer, n)) ->
        verdict[n] = (LACKS_WRITES(peer, n) -> fence_all : fence_alone);
        GOAL(fork_is_fenced, MISSING(n) && MISSING(peer))
    :: !NO_FORK && is_forked -> /* empty_fork */
        verdict[n] = refuse
    :: else ->
        verdict[n] = accept
    fi
}

inline take_term(n, peer) {
    WHEN(term[peer] > term[n], term[n] = term[peer]; REMOVE(leaders, n))
}

/* ClaimJudge._compare and Admission.settle. */
inline act(n, peer) {
    WHEN(IS_BLANK(n) && !IGNORES(n, peer) &&
         (log[peer] || bound[peer] && !salvage[peer] || salvage[peer] && !NO_CORRUPT_EVIDENCE),
         ADD(evidence, n));
    if
    :: (verdict[n] == fence_alone || verdict[n] == fence_all) && !IN(n, fenced) ->
        printf("  node %d is fenced\n", n);
        check_fence(n);
        ADD(fenced, n);
        WHEN(verdict[n] == fence_all, ADD(spreading, n));
        restart(n)
    :: verdict[n] == accept && !NO_COMMIT_FLOOR && IS_SAME(n, peer) && !HAS(log[n], known[peer]) &&
       8 * INDEX(known[peer]) + TERM(known[peer]) > 8 * INDEX(known[n]) + TERM(known[n]) ->
        printf("  node %d learns that entry %d is committed\n", n, known[peer]);
        known[n] = known[peer];
        WHEN(!NO_FLOOR_TERM, take_term(n, peer));
        WHEN(!NO_VERIFY_AGAIN, disconnect(n, leaders))
    :: else
    fi
}

/* A node that binds presents its claim again, which ends its links to other histories. */
inline bind(n, minted_by) {
    bound[n] = minted_by;
    EACH(j, link[n]) WHEN(!NO_CLAIM_ON_BINDING && DIFFER(n, j), disconnect(n, BIT(j))) END
}

/* Identity.adopt_history: an unbound node binds to the first bound leader that it accepts. */
inline follow(n, peer) {
    if
    :: !bound[n] && bound[peer] && WOULD_LEAD(peer, n) && ACCEPTS(n, peer) ->
        bind(n, bound[peer]);
        take_term(n, peer)
    :: else
    fi
}

/* The two exchange their claims. */
inline handshake(a, b) {
    compare_logs(a, b);
    decide(a, b);
    decide(b, a);
    act(a, b);
    act(b, a);
    if
    :: verdict[a] == accept && verdict[b] == accept -> ADD(link[a], b); ADD(link[b], a)
    :: else -> disconnect(a, BIT(b))
    fi;
    /* Exception: a node that has met only a copy has learned nothing. */
    WHEN(!IS_COPY(b), note_claim(a, b));
    WHEN(!IS_COPY(a), note_claim(b, a));
    follow(a, b);
    follow(b, a)
}
