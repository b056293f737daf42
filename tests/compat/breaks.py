"""The public names of the latest release that the next one removes or changes on purpose."""

from fnmatch import fnmatchcase

from replog.config import REMOVED_SETTINGS

_MEMBERS = {
    "*Node": "before_objects in_older_words objects_ready",
    "Node": """
        applied_page check_objects check_readable commands_seen has_newest_state propose_again propose_for
        propose_local propose_numbered query_until_true read_for until_restored
    """,
    "*ReplogClient": "before_objects in_older_words objects_ready",
    "*Membership": "with_member",
    "kv.KeyValueClient": "ask",
    "kv.*KeyValueStore": "look look_in_steps",
    "kv.EtcdApi": "ask has_room tell_refused",
    "kv.commands": "draw_lease KEYS_LOOKED_AT_MAX",
    "raft.RaftCore": "append_next found",
    "testing.MemoryStorage": "fail_next",
    "wal.Log": "write_frames",
}
_ONLY_FOR_OLD_PROGRAMS = (
    "*replog.*Damaged",
    "replog.*(idempotent)",
    "replog.transport.PeerTransport.__init__(leader)",
    "*replog.*.is_of_format_1",
    "extra cli",
    *(f"*replog.{owner}.{name}" for owner, names in _MEMBERS.items() for name in names.split()),
    *(f"json *.{name}" for name in ("founding", "shut_out_by_epoch")),
    *(f"metric replog_*_{name} counter" for name in ("for_room", "heals", "direct_connects")),
    *(f"setting node.{name}" for name in REMOVED_SETTINGS),
    *(f"variable REPLOG_{name.upper()}" for name in REMOVED_SETTINGS),
    "flag python -m replog.testing machine --no-rubbish",
    *(f"* python -m cluster {name}*" for name in ("up", "node", "status", "put", "get", "delete", "cas", "scan")),
)
_ONLY_FOR_REPLOG_ITSELF = (
    *(f"* python -m replog.testing {name}*" for name in ("run", "sweep", "hunt", "mutants")),
    "replog.testing.mutants*",
    "replog.testing.stores*",
)
_ONLY_FOR_OLD_PEERS = (
    *(f"field {name}.*" for name in ("Promises", "Roster", "Testimony", "OutcomeQuery", "OutcomeReply")),
    *(f"field *.{name} number *" for name in ("promises", "roster", "testimony", "outcome_query", "outcome_reply")),
)
BREAKS: dict[str, str] = {
    **dict.fromkeys(_ONLY_FOR_OLD_PEERS, "peers have one handshake; 0.18.0 reads none of these from a new node"),
    **dict.fromkeys(_ONLY_FOR_OLD_PROGRAMS, "each thing has one name"),
    **dict.fromkeys(_ONLY_FOR_REPLOG_ITSELF, "the wheel holds only what users use"),
    "*replog.service.HasServices*": "no forgotten mixin disables roles",
    "*replog.service.HasLifecycle*": "no forgotten mixin skips a start",
    **dict.fromkeys(
        ("*replog.*.Election*", "*replog.*.election"), "`lead` never lets two leaders work, and stands again"
    ),
    "replog.objects.Lease.__init__(tenure)": "only a lock creates a lease, and no guide shows the constructor",
    "replog.*.changes(reconnect)": "a stream outlasts an outage",
    "replog.*Changes.__init__(reconnect)": "a stream outlasts an outage",
    "replog.*Storage.persist(*)": "each kind of change has a type, in place of one record with sixteen fields",
}
"""Maps each name to what users gain. The changelog must have its upgrade step.

A key is a line of `surface.txt`, or a path that `test_python_api.py` reports, and may contain the
wildcard `*`. A release empties this table.
"""


def is_announced(name: str) -> bool:
    return any(fnmatchcase(name, pattern) for pattern in BREAKS)
