"""Deprecated metrics. They are exported beside their successors, with the same values."""

from typing import Final

OLD_METRICS: Final = {
    "replog_connections_shed": "replog_connections_closed_for_room",
    "replog_requests_refused_for_quota": "replog_requests_refused_for_room",
    "replog_state_repairs": "replog_state_heals",
    "replog_transport_connects": "replog_transport_direct_connects",  # every connection is direct now
}
"""The former name of each counter that had one."""

WARNINGS_OF_EVERY_NODE = ("sql_lock_held",)
"""0.16.0 has these series of `replog_warnings` on the nodes of other services too."""
