"""The asyncio shell around a replica: the only room with tasks and threads.

Begin with `node`: the class that an application embeds. It is one `host` (what a process has once)
with one `group` (one replica). A group's `owner` task alone touches the replica.

Internal: not part of the public API.
"""
