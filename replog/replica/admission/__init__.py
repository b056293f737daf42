"""Decides which peers a node works with, and when it must stop, after disks were lost or restored.

Start with `table`, which has the rules. `judge` applies them to the claims that nodes exchange
(`replog.replica.claims`), and `own_claims` builds this node's. `identity` has this node's history
and fence, and records them in the hard state. `leaders` holds back a leader's messages until it is
verified, and `status` reports conflicts. `Admission` puts these parts together.

`directories` follows the members' data directories, and `readmission` takes back a member whose
directory has changed. `routes` follows the members to new addresses, and `processes` and
`acknowledged` tell a member from a copy of it.
"""
