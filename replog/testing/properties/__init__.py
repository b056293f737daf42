"""What a simulated run must satisfy (`safety`), and the ground truth for that (`ledger`)."""
