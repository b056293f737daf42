"""What a replica knows of the other nodes. Start at `peers`."""
