"""What the parts of a run share: the clock, fault rates, workload and coverage.

Start with `world`.
"""
