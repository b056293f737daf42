"""The deterministic cluster simulator: seeded fault injection with property checks.

Start with `run`, which turns a `Plan` into a `Report`. `simulator` holds the cluster, `node`
observes one production node, and `faults` injects the faults.
See ``docs/internals/verification.md``.
"""
