"""Fault injection on real processes; see ``docs/internals/chaos.md``.

Start with `run`. `schedule` generates faults, `faults` injects them into `nodes`, `users` generate
load, and `checks` validates the results.
"""
