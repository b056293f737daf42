"""Moving keys between etcd and replog, while both are running."""
