/*
 * The state of the model.
 *
 * All entries ever created form a tree, and a log is named by its last entry. Entry 0 is the empty
 * log. Sets of nodes and of entries are bit masks.
 */

#define BIT(i) (1 << (i))
#define IN(i, set) (((set) >> (i)) & 1)
#define ADD(set, i) set = set | BIT(i)
#define REMOVE(set, i) set = set & ~BIT(i)
#define ALL (BIT(NODES) - 1)
#define COUNT(nodes) (IN(0, nodes) + IN(1, nodes) + IN(2, nodes))
#define WHEN(condition, action) if :: (condition) -> action :: else fi
#define EACH(i, nodes) for (i : 0 .. NODES - 1) { if :: IN(i, nodes) ->
#define EACH_ENTRY(i, set) for (i : 1 .. entries) { if :: IN(i, set) ->
#define END :: else fi }; skip /* a d_step cannot end with a loop */

typedef Entry {
    byte path;            /* this entry and all before it */
    byte position;        /* 8 * term + index, which orders logs as elections do */
    byte history;         /* the entry that minted its history */
    byte epoch;
    byte voters;
    byte recorded[NODES]  /* the members' incarnations; 0 if not yet recorded */
}
Entry entry[ENTRIES + 1];
byte entries, faults;     /* how many there have been */
byte writes;              /* the entries that hold a client's write */
bit recovered;

byte log[NODES];
byte known[NODES];        /* the latest entry known to be committed; a floor if the log lacks it */
byte bound[NODES];        /* the history in the hard state */
byte salvage[NODES];      /* the former end of a corrupt log */
byte term[NODES];
byte incarnation[NODES] = 1;
byte link[NODES];         /* the peers whose last claim passed the rules of history */

byte leaders;             /* including deposed ones that have not noticed */
byte fenced, spreading;
byte evidence;            /* blank nodes that have met a node with data */
byte rolled_back;         /* a peer may be able to prove it */
byte resumed;             /* have resumed an incarnation, and not followed a leader since */

#define PATH(e) entry[e].path
#define POSITION(e) entry[e].position
#define TERM(e) (POSITION(e) >> 3)
#define INDEX(e) (POSITION(e) & 7)
#define HAS(end, e) ((PATH(e) & ~PATH(end)) == 0)
#define DIVERGE(e, f) (!HAS(e, f) && !HAS(f, e))

/* A recovered node that does not answer at its member address. Its original counts as cut off. */
#ifdef COPY
#define IS_COPY(n) (EPOCH(n) > 0)
#else
#define IS_COPY(n) false
#endif

#define IS_BLANK(n) (!log[n] && !bound[n])
#define HISTORY(n) (bound[n] -> bound[n] : entry[log[n]].history)
#define EPOCH(n) entry[HISTORY(n)].epoch
#define VOTERS(n) entry[log[n]].voters
#define RECORDED(n, peer) entry[log[n]].recorded[peer]
#define IS_REPLACED(peer, n) (RECORDED(n, peer) && RECORDED(n, peer) != incarnation[peer])
#define IS_FOUNDER(n) (!EPOCH(n) && entry[HISTORY(n)].recorded[n] == incarnation[n])
#define IS_INTACT(n) (log[n] && !salvage[n] && !IN(n, resumed))
#define IS_QUORUM(nodes, n) (((nodes) & ~VOTERS(n)) == 0 && 2 * COUNT(nodes) > COUNT(VOTERS(n)))
#define IS_IN_EVERY_QUORUM(nodes, n) (2 * COUNT(VOTERS(n) & ~(nodes)) <= COUNT(VOTERS(n)))
#define ACCEPTS(a, b) (IN(b, link[a]) && (NO_INCARNATION || !IS_REPLACED(a, b) && !IS_REPLACED(b, a)))

/* Scratch variables, which have no meaning between steps. */
hidden byte i, j, k, x, y, ok, conditional, intact, is_forked, verdict[NODES], sides[NODES];

inline disconnect(n, peers) {
    EACH(k, peers) REMOVE(link[k], n); REMOVE(link[n], k) END
}

inline restart(n) {
    REMOVE(leaders, n);
    disconnect(n, ALL)
}
