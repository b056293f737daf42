"""Joining by address: an empty node finds its cluster through seed addresses, or founds one.

`joiner` drives the empty node, `seeds` makes its calls, and `service` answers them. `founding` has
the rules by which empty nodes found a cluster. `search` asks the seeds for a node that has data,
and `returning` brings back a member that was removed as dead.
"""
