"""Live migration of keys between etcd and replog, in either direction."""
