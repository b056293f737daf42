"""Export of the store as an etcd database: `buckets` has the schema, `bolt` the file format."""
