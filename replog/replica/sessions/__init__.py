"""Client sessions, which make commands exactly-once."""
