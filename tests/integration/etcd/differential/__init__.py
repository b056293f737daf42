"""Sends the same random requests to replog and to a real etcd, and compares the responses."""
