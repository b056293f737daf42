"""What a simulated run must satisfy.

`safety` has the properties, `ledger` the ground truth that they compare the nodes with, and
`monitor` calls them.
"""
