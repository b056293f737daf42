"""The node's side of the SQL service. `machine` has the overview."""
