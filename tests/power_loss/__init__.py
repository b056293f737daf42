"""Real nodes lose their power under traffic, and must keep every acknowledged write.

A killed process leaves its writes in the page cache, so a kill cannot reveal a missing sync. Here
each node has a filesystem of its own, which a cut shuts down without a flush. The tests need Linux,
root, loop devices and gcc. `pytest --step power-loss` runs them.
"""
