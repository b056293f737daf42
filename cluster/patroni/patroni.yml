# The same for each server. What differs is in its environment: PATRONI_NAME, and where others reach it.
scope: postgres

etcd3:
  hosts: ["node1:7000", "node2:7000", "node3:7000"]
  protocol: https
  cacert: /certificates/ca.crt
  cert: /certificates/tls.crt
  key: /certificates/tls.key

# The REST API requires a client certificate.
restapi:
  listen: 0.0.0.0:8008
  cafile: /certificates/ca.crt
  certfile: /certificates/tls.crt
  keyfile: /certificates/tls.key
  verify_client: required
ctl:
  cacert: /certificates/ca.crt
  certfile: /certificates/tls.crt
  keyfile: /certificates/tls.key

bootstrap:
  dcs:
    ttl: 20
    loop_wait: 2
    retry_timeout: 5
    # A transaction commits when two servers have it, so none is lost when the primary dies.
    synchronous_mode: true
    # Fail over immediately, instead of giving the primary 300 s to restart.
    primary_start_timeout: 0
    master_start_timeout: 0
    # While replog is unavailable, the primary continues if it reaches all other servers.
    failsafe_mode: true
    postgresql:
      use_pg_rewind: true
  initdb:
    - encoding: UTF8
    - data-checksums

postgresql:
  listen: 0.0.0.0:5432
  data_dir: /var/lib/patroni/data
  bin_dir: /opt/postgresql
  pgpass: /tmp/pgpass
  # Clients authenticate with a certificate in the name of their database user. Servers are `postgres` here.
  pg_hba:
    - local all all trust
    - hostssl replication postgres all cert map=servers
    - hostssl all postgres all cert map=servers
    - hostssl all all all cert
  pg_ident:
    - servers /^postgres[0-9]*$ postgres
  authentication:
    superuser: &server
      username: postgres
      sslmode: verify-ca
      sslrootcert: /certificates/ca.crt
      sslcert: /certificates/tls.crt
      sslkey: /certificates/tls.key
    replication: *server
    rewind: *server
  parameters:
    unix_socket_directories: /tmp
    ssl: "on"
    ssl_ca_file: /certificates/ca.crt
    ssl_cert_file: /certificates/tls.crt
    ssl_key_file: /certificates/tls.key
