"""Restores a new cluster from a backup, an exported snapshot or an etcd snapshot.

Call `plan_restore` and then `restore_node` for each node, while it is stopped. Both block.
"""

from replog.restore.plan import RestorePlan, plan_restore, restore_node

__all__ = ["RestorePlan", "plan_restore", "restore_node"]
