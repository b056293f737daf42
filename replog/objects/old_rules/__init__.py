"""Applies commands as cluster versions up to 16 did, so that their logs replay as they ran.

A node also serves by these rules while a member still runs 0.18.0. They are frozen: whether a
command failed, and what a rollback has left, must come out the same in every release.

Each object has a `shadow` copy, which repeats its successful commands, and from which a failed one
is undone (`comparison`, `saving`, `merging`). `shadowed` has the checks of a command's first calls.
`joint` and `sharing` handle the commands that use several objects. `executor` puts them together.
"""
