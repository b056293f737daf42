"""Checks for an application's state machine. `suite` runs all of them.

`checks` runs in this process, `determinism` compares several processes, and `workload` runs the
state machine in simulated clusters. `loading` creates it, and `hooks` guards the calls of its
methods. `crashes`, `flushes` and `files` check its own storage, with the help of `storage`.
"""
