/*
 * A model of founding, admission and repair. See "The model" in docs/internals/verification.md.
 *
 * Raft itself is abstract: an election, an append and a commit are each one atomic step over
 * accepted links. No step is ever forced, so every partition and delay is included.
 *
 *   -DNODES=2|3      the cluster's size
 *   -DENTRIES=n      how many entries may be created, at most 7
 *   -DFAULTS=n       how many wipes, rollbacks, corruptions and recoveries may happen
 *   -DFOUNDED        start with node 0 as the leader, and one write committed everywhere
 *   -DGROWN          with FOUNDED: node 0 is the only initial member, and a second entry added the others
 *   -DCOPY           a recovery is made on a copy of a node's disk, which runs at another address
 *   -DIDLE_TERMS     a leader's first entry may come without a write
 *   -DNO_<RULE>=0|1  whether to remove a rule
 *   -DONLY=<name>    check only this property or goal
 */

#include "state.pml"
#include "properties.pml"
#include "admission.pml"

/* -- Raft -------------------------------------------------------------------------------------- */

#define HAS_ROOM (entries < ENTRIES)
#define EVERY(test, n, nodes) ((!IN(0, nodes) || test(n, 0)) && (!IN(1, nodes) || test(n, 1)) && \
    (!IN(2, nodes) || test(n, NODES - 1)))
#define REACHES(n, m) (n == m || ACCEPTS(n, m))
#define IS_FOLLOWED_BY(n, m) (REACHES(n, m) && log[m] == log[n] && term[m] == term[n])
/* By symmetry, node 1 elects node 0 first. */
#define MAY_STAND(n, nodes) (HAS_ROOM && !IN(n, leaders | fenced) && !IS_REPLACED(n, n) && \
    IS_QUORUM(nodes, n) && EVERY(REACHES, n, nodes) && (entries || n == 0 && IN(1, nodes)))

/* The leader `n` creates an entry, which records the incarnations that it has been shown. */
inline create(n) {
    entries++;
    PATH(entries) = PATH(log[n]) | BIT(entries);
    POSITION(entries) = 8 * term[n] + INDEX(log[n]) + 1;
    entry[entries].history = (HISTORY(n) -> HISTORY(n) : entries);
    entry[entries].epoch = EPOCH(n);
    entry[entries].voters = VOTERS(n);
    EACH(i, VOTERS(n))
        entry[entries].recorded[i] = (!RECORDED(n, i) && (i == n || IN(i, link[n])) -> incarnation[i] : RECORDED(n, i))
    END;
    log[n] = entries
}

inline elect(n, nodes, with_write) {
    ok = NO_OWN_FLOOR || HAS(log[n], known[n]);
    conditional = false;
    intact = 0;
    x = 0;
    EACH(i, nodes) WHEN(IS_INTACT(i), ADD(intact, i)) END;
    EACH(i, nodes)
        WHEN(term[i] > x, x = term[i]);
        WHEN(POSITION(log[n]) < POSITION(log[i]), ok = false);
        WHEN(!NO_COMMIT_FLOOR && POSITION(log[n]) < POSITION(known[i]), ok = false);
        WHEN(!NO_EVIDENCE && !log[n] && (IN(i, evidence) || bound[i] || salvage[i]), ok = false);
        WHEN(!NO_CONDITIONAL_VOTE && IN(i, resumed), conditional = true);
        WHEN(log[n] && !log[i] && !salvage[i], conditional = true);
        WHEN(!NO_LIMITED_VOTE && POSITION(log[n]) < POSITION(salvage[i]),
             conditional = true; ok = ok && IS_IN_EVERY_QUORUM(intact, n))
    END;
    if
    :: ok && (conditional -> nodes == VOTERS(n) : COUNT(nodes) < 3) -> /* a third vote adds nothing else */
        printf("node %d is elected in term %d by the set %d: entry %d\n", n, x + 1, nodes, entries + 1);
        check_quorum(n, nodes);
        EACH(i, nodes) term[i] = x + 1 END;
        leaders = leaders & ~nodes | BIT(n);
        REMOVE(resumed, n);
        create(n);
        WHEN(with_write, ADD(writes, entries));
        check_sides()
    :: else
    fi
}

/* `n` takes the commit index `e`. The first one binds it. */
inline learn(n, e) {
    WHEN(INDEX(e) > INDEX(known[n]), known[n] = e);
    WHEN(e && !bound[n], bind(n, entry[e].history))
}

/* The follower `f` takes the whole log of the leader `n`. */
inline append(n, f) {
    check_append(n, f);
    x = log[f];
    log[f] = log[n];
    check_deletion(f, x);
    WHEN(HAS(log[n], known[n]), learn(f, known[n]));
    term[f] = term[n];
    REMOVE(leaders, f);
    REMOVE(resumed, f);
    REMOVE(evidence, f);
    REMOVE(met_data, f);
    told[f] = told[f] & ~(PATH(known[f]) & PATH(log[f]));
    ok = !MISSING(f);
    EACH(i, ALL) ok = ok && term[i] <= term[f] END;
    WHEN(ok, REMOVE(unaware, f); REMOVE(rolled_back, f)) /* it has all that it may have promised */
}

inline commit(n, nodes) {
    check_quorum(n, nodes);
    WHEN(writes & PATH(log[n]) & ~acknowledged, check_write(n, nodes));
    acknowledged = acknowledged | writes & PATH(log[n]);
    learn(n, log[n])
}

/* What `n` does together with `nodes`, which include it. */
proctype quorum(byte n, nodes) {
    do
    :: d_step { MAY_STAND(n, nodes) -> elect(n, nodes, true) }
#ifdef IDLE_TERMS
    :: d_step { MAY_STAND(n, nodes) -> elect(n, nodes, false) }
#endif
    :: d_step {
        IN(n, leaders) && known[n] != log[n] && COUNT(nodes) < 3 && IS_QUORUM(nodes, n) &&
        EVERY(IS_FOLLOWED_BY, n, nodes) ->
        printf("node %d commits entry %d with the set %d\n", n, log[n], nodes);
        commit(n, nodes)
    }
    od
}

proctype pair(byte a, b) {
    do
    :: d_step {
        a < b ->
        printf("nodes %d and %d exchange claims\n", a, b);
        handshake(a, b);
        check_sides()
    }
    :: d_step { /* a leader presents its claim before its first append */
        IN(a, leaders) && IN(b, VOTERS(a)) && ACCEPTS(a, b) && term[b] <= term[a] &&
        (log[b] != log[a] || known[b] != known[a] || term[b] != term[a]) ->
        printf("node %d sends its log to node %d\n", a, b);
        WHEN(!NO_LEADER_CLAIM && (TERM(log[b]) != term[a] || !HAS(log[a], log[b])), handshake(a, b));
        WHEN(IN(a, leaders) && ACCEPTS(a, b), append(a, b));
        check_sides()
    }
    :: d_step { /* the rules `run` and `acknowledged`; which peers have the proof is left open */
        IN(b, rolled_back) && log[a] && ACCEPTS(a, b) && VOTERS(b) != BIT(b) ->
        printf("node %d proves that node %d was rolled back\n", a, b);
        REMOVE(unaware, b);
        REMOVE(rolled_back, b);
        WHEN(!NO_ROLLBACK_PROOF, incarnation[b]++; restart(b))
    }
    :: d_step { /* readmission: demotion, catching up and promotion in one step */
        HAS_ROOM && IN(a, leaders) && known[a] == log[a] && IN(b, link[a]) && IS_REPLACED(b, a) &&
        term[b] <= term[a] && EVERY(IS_FOLLOWED_BY, a, VOTERS(a) & ~BIT(b)) ->
        printf("node %d readmits node %d\n", a, b);
        handshake(a, b);
        if
        :: IN(a, leaders) && IN(b, link[a]) ->
            create(a);
            entry[entries].recorded[b] = incarnation[b];
            append(a, b);
            EACH(i, VOTERS(a)) log[i] = log[a] END;
            commit(a, (VOTERS(a) & ~BIT(b)))
        :: else
        fi
    }
    :: d_step { /* a corrupt node gets its former entries back, which needs no leader */
        ACCEPTS(a, b) && !IN(b, leaders) && HAS(salvage[b], log[b]) &&
        PATH(salvage[b]) & PATH(log[a]) & ~PATH(log[b]) ->
        printf("node %d fetches entries from node %d\n", b, a);
        EACH_ENTRY(i, PATH(salvage[b]) & PATH(log[a])) log[b] = i END;
        WHEN(!NO_VERIFY_AGAIN, disconnect(b, leaders))
    }
    od
}

/* -- Faults, and what a node does alone -------------------------------------------------------- */

/* If node 0 leads from the start, a first fault on node 2 mirrors one on node 1. */
#ifdef FOUNDED
#define MAY_FAIL(n) (faults < FAULTS && (faults || n < 2))
#else
#define MAY_FAIL(n) (faults < FAULTS)
#endif

/* An operator or an accident replaces the directory of `n`. */
inline replace_directory(n) {
    faults++;
    restart(n);
    EACH(i, ALL) REMOVE(met[i], n) END;
    met[n] = 0;
    salvage[n] = 0;
    REMOVE(fenced, n);
    REMOVE(spreading, n);
    REMOVE(evidence, n);
    REMOVE(met_data, n);
    REMOVE(resumed, n);
    REMOVE(rolled_back, n)
}

/* Faults that leave `n` with the log that ends at `e`. */
proctype disk(byte n, e) {
    do
    :: d_step {
        MAY_FAIL(n) && e == 0 && term[n] ->
        printf("node %d is wiped\n", n);
        replace_directory(n);
        incarnation[n]++;
        log[n] = 0; known[n] = 0; bound[n] = 0; term[n] = 0; told[n] = 0;
        ADD(unaware, n);
        NOTE(wiped_node_rejoins, n)
    }
    :: d_step { /* also a truncation that leaves no trace */
        MAY_FAIL(n) && IN(e, PATH(log[n])) && (e != log[n] || term[n] > TERM(e)) &&
        (!entry[e].recorded[n] || entry[e].recorded[n] == incarnation[n]) ->
        printf("node %d is rolled back to entry %d\n", n, e);
        replace_directory(n);
        WHEN(!HAS(e, known[n]), known[n] = e);
        WHEN(bound[n], bound[n] = entry[e].history);
        log[n] = e; term[n] = TERM(e); told[n] = told[n] & PATH(e);
        ADD(rolled_back, n);
        went_back = true;
        ADD(unaware, n);
        NOTE(rolled_back_pair_heals, n)
    }
    :: d_step { /* also a truncation that the node can prove */
        MAY_FAIL(n) && e <= entries && e != log[n] && HAS(log[n], e) && !salvage[n] ->
        printf("the log of node %d is corrupt after entry %d\n", n, e);
        faults++;
        restart(n);
        WHEN(!bound[n], went_back = true);
        salvage[n] = log[n];
        log[n] = e
    }
    od
}

proctype node(byte n) {
    do
    :: d_step {
        HAS_ROOM && IN(n, leaders) && known[n] == log[n] ->
        printf("node %d takes a write: entry %d\n", n, entries + 1);
        create(n);
        ADD(writes, entries)
    }
    :: d_step {
        salvage[n] && (NO_SALVAGE_KEPT || POSITION(log[n]) >= POSITION(salvage[n])) ->
        printf("node %d removes its salvage\n", n);
        x = salvage[n];
        salvage[n] = 0;
        check_deletion(n, x);
        NOTE(corrupt_log_is_repaired, n)
    }
    :: d_step { /* without a leader, resume the recorded incarnation if every other member answers */
        !leaders && link[n] == ALL - BIT(n) ->
        x = term[n]; y = n; intact = 0;
        EACH(i, link[n])
            WHEN(term[i] > x, x = term[i]);
            WHEN(IS_REPLACED(n, i) && (y == n || POSITION(log[i]) > POSITION(log[y])), y = i)
        END;
        EACH(i, link[n])
            WHEN(IS_INTACT(i) && !IS_REPLACED(i, y) && IS_REPLACED(n, i) &&
                 (NO_WITNESSES_AGREE || RECORDED(i, n) == RECORDED(y, n)), ADD(intact, i))
        END;
        if
        :: y != n && !IN(n, resumed) && (NO_INTACT_QUORUM || IS_IN_EVERY_QUORUM(intact, y)) ->
            printf("node %d resumes its incarnation\n", n);
            incarnation[n] = RECORDED(y, n);
            term[n] = x + 1;
            ADD(resumed, n);
            if /* an empty node adopts the history and the commit of its witness */
            :: IS_BLANK(n) && !salvage[n] && bound[y] -> known[n] = known[y]; bind(n, bound[y])
            :: else
            fi
        :: else
        fi
    }
    :: d_step { /* Exception: an operator gives up what this node lacks. */
        MAY_FAIL(n) && HAS_ROOM && log[n] && !recovered ->
        printf("node %d is recovered: entry %d\n", n, entries + 1);
        replace_directory(n);
        recovered = true;
        excused = true;
        term[n]++;
        create(n);
        entry[entries].history = entries;
        entry[entries].epoch++;
        entry[entries].voters = BIT(n);
        EACH(i, ALL) entry[entries].recorded[i] = (i == n -> incarnation[n] : 0) END;
        known[n] = entries; bound[n] = entries;
        ADD(leaders, n)
    }
    od
}

init {
    byte a, b;
    atomic {
#ifdef GROWN
        entry[0].voters = BIT(0);
#else
        entry[0].voters = ALL;
#endif
#ifdef FOUNDED
        d_step {
            EACH(a, ALL) link[a] = ALL - BIT(a); term[a] = 1 END;
            leaders = BIT(0);
            create(0);
            writes = BIT(1); acknowledged = BIT(1);
#ifdef GROWN
            create(0);
            entry[2].voters = ALL;
            EACH(a, ALL) entry[2].recorded[a] = 1 END;
#endif
            EACH(a, ALL) log[a] = entries; known[a] = entries; bound[a] = 1 END
        }
#endif
        for (a : 0 .. NODES - 1) {
            run node(a);
            for (b : 0 .. NODES - 1) { WHEN(a != b, run pair(a, b)) }
            for (b : 1 .. ALL) { WHEN(IN(a, b), run quorum(a, b)) }
            for (b : 0 .. ENTRIES) { run disk(a, b) }
        }
    }
}
