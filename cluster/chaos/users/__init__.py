"""Client workloads that record their history during fault injection."""
