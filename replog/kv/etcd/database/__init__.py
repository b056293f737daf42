"""Export and import of etcd databases: `buckets` has the schema, `bolt` the file format."""
