/*
 * What must hold, and the ghost variables that it is stated with. No rule reads those.
 *
 * A goal is a state that must be reachable, so that the properties cannot hold merely because
 * nothing happens. The search for one succeeds by violating its negation.
 */

mtype = {
    never_mix, one_side_serves, last_copy_kept, no_silent_loss, no_needless_fence,
    wiped_node_rejoins, rolled_back_pair_heals, corrupt_log_is_repaired, recovered_node_serves,
    second_cluster_is_fenced, fork_is_fenced, original_serves_beside_copy
}

#define FAIL(name) printf("FOUND "); printm(name); printf("\n"); assert(false)
#ifdef ONLY
#define PROPERTY(name, holds) WHEN(name == ONLY && !(holds), FAIL(name))
#define GOAL(name, reached) WHEN(name == ONLY && (reached), FAIL(name))
#define NOTE(name, n) WHEN(name == ONLY, ADD(noted, n))
#else
#define PROPERTY(name, holds) WHEN(!(holds), FAIL(name))
#define GOAL(name, reached) skip
#define NOTE(name, n) skip
#endif

byte acknowledged;        /* the writes that a client saw succeed */
byte told[NODES];         /* those that this node lacked when it was told that they are committed */
byte met[NODES];          /* the sole voters that it has met on another branch */
byte met_data;            /* the blank nodes that have met a node with data */
byte unaware;             /* have lost data, and met no node that could tell */
bit excused;              /* one of the exceptions has occurred */
bit went_back;            /* a node has lost data in a way that its incarnation does not show */
byte noted;               /* the nodes that the goal is about */

#define HELD(n) (PATH(log[n]) | PATH(salvage[n]))
#define MISSING(n) (acknowledged & ~PATH(log[n]))

/* `n` has seen the claim of `peer`. */
inline note_claim(n, peer) {
    WHEN(IS_BLANK(n) && (!IS_BLANK(peer) || salvage[peer]), ADD(met_data, n));
    WHEN(IS_REPLACED(n, peer), REMOVE(unaware, n));
    /* Exception: a recovered node has no standing with a log that does not list it. */
    WHEN(log[peer] && VOTERS(peer) == BIT(peer) && !IS_BLANK(n) &&
         (EPOCH(peer) == EPOCH(n) -> DIVERGE(log[n], log[peer]) : IN(peer, VOTERS(n)) || IN(n, VOTERS(peer))),
         ADD(met[n], peer));
    /* Exception: a node of another history has no standing unless it has recorded `n`, a founder. */
    WHEN(!IS_BLANK(n) && !IN(peer, fenced) && (HISTORY(n) == HISTORY(peer) || IS_FOUNDER(n) && IS_REPLACED(n, peer)),
         told[n] = told[n] | MISSING(n) & PATH(known[peer]));
    /* Exception: a wiped node is accepted by a log that has not recorded its first directory. */
    WHEN(IN(peer, link[n]) && log[peer] && !RECORDED(peer, n) && incarnation[n] > 1,
         excused = true; went_back = true)
}

/* `nodes` elect the log of `n`, or commit it. */
inline check_quorum(n, nodes) {
    /* Exception: a node that cannot know of its loss counts in a quorum. For founding a cluster,
       any contact with data is knowledge enough. */
    WHEN(nodes & unaware && (log[n] || !(nodes & met_data)), excused = true);
    PROPERTY(no_silent_loss, excused || !MISSING(n));
    EACH(i, nodes) PROPERTY(never_mix, !bound[i] || !bound[n] || bound[i] == bound[n]) END
}

/* `nodes` acknowledge a write. Even after an exception, none of them has been told of a write that
   the leader lacks, unless an operator recovered the cluster or no copy is left. */
inline check_write(n, nodes) {
    y = 0;
    EACH(i, ALL) y = y | HELD(i) END;
    EACH(i, nodes) PROPERTY(no_silent_loss, EPOCH(n) || !((told[i] | PATH(known[i])) & y & MISSING(n))) END;
    GOAL(wiped_node_rejoins, acknowledged && !excused && nodes & noted);
    GOAL(rolled_back_pair_heals, acknowledged && !MISSING(n) && COUNT(noted) == 2 && !IN(n, noted));
    GOAL(corrupt_log_is_repaired, acknowledged && nodes & noted);
    GOAL(original_serves_beside_copy, recovered && !EPOCH(n) && nodes & noted);
    GOAL(recovered_node_serves, EPOCH(n))
}

/* The follower `f` is about to take the log of `n`. */
inline check_append(n, f) {
    PROPERTY(never_mix, !bound[f] || bound[f] == HISTORY(n));
    /* Raft would take two entries with the same index and term for one, and splice the logs. */
    EACH_ENTRY(i, PATH(log[f])) EACH_ENTRY(j, PATH(log[n]))
        PROPERTY(never_mix, i == j || POSITION(i) != POSITION(j))
    END; END
}

/* A fence needs `went_back`, a recovery, or a cluster that was founded with a wiped node. That
   cluster cannot get an older one fenced, and neither can the recovery of a copy. */
inline check_fence(n) {
#ifdef COPY
    ok = went_back;
#else
    ok = went_back || recovered;
#endif
    EACH(i, ALL) ok = ok || entry[HISTORY(n)].recorded[i] > 1 END;
    PROPERTY(no_needless_fence, ok)
}

/* `n` has deleted the log that ended at `end`. */
inline check_deletion(n, end) {
    y = PATH(end) & acknowledged & PATH(known[n]);
    EACH(i, ALL) y = y & ~HELD(i) END;
    PROPERTY(last_copy_kept, !y)
}

/* If two leaders could each commit on a branch of its own, their sides have not met. Two quorums
   of at most three nodes are disjoint only if one is a sole voter. */
inline check_sides() {
    EACH(i, leaders)
        sides[i] = BIT(i);
        EACH(j, link[i] & VOTERS(i))
            WHEN(ACCEPTS(i, j) && log[j] == log[i] && term[j] == term[i], ADD(sides[i], j))
        END;
        EACH(j, (IS_QUORUM(sides[i], i) -> sides[i] : 0)) EACH(k, met[j] & leaders)
            PROPERTY(one_side_serves, VOTERS(k) != BIT(k) || !DIVERGE(log[i], log[k]) && EPOCH(i) == EPOCH(k))
        END; END
    END
}
