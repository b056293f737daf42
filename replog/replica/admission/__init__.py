"""Decides which peers a node works with, and when it must stop, after disks were lost or restored.

Start with `table`, which has the rules. `Admission` applies them to the claims that nodes
exchange (`replog.replica.claims`). `directories` follows the members' data directories, and
`readmission` takes back a member whose directory has changed. `routes` follows the members to new
addresses, and `processes` and `acknowledged` tell a member from a copy of it.
"""
