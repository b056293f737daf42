"""Joining by address: an empty node finds its cluster through seed addresses, or founds one.

`joiner` drives the empty node, `seeds` makes its calls, and `service` answers them. The rules have
no I/O: `founding` says when empty nodes found a cluster, and `admitting` when a leader adds a node.
"""
