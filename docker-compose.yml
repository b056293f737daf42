# A three-node cluster with one volume per node. cluster/README.md is the guide. Settings go in .env, where
# REPLOG_APP selects what the nodes host: kv (the default), sql, events, or module:Class from the directory `app`.
#
#     cluster/compose.sh setup                               (once, or all checkouts of one name share their volumes)
#     docker compose up --build --detach                     (the older docker-compose works too)
#     docker compose exec node1 replog kv put greeting hello
#     docker compose exec node3 replog kv get greeting
#     cluster/compose.sh upgrade                             (new code or settings, one node at a time)
#     cluster/compose.sh page                                (the status page, for a browser on this machine)
#     cluster/compose.sh scale 5                             (two more nodes; `scale 3` removes them)
#     docker compose --profile monitoring up --detach        (Grafana on http://127.0.0.1:3000, Prometheus on port 9090)
#     docker compose --profile patroni up --build --detach   (three PostgreSQL servers with failover by Patroni)
#     docker compose exec postgres1 patronictl list
#     docker compose exec postgres1 psql
#
# Clients and peers authenticate with mTLS. The `certificates` service issues the certificates at the first `up`, and
# renews them at later ones. The CA key stays in that service's volume; each node mounts only its own key.
# To issue a client certificate into the directory `me`, and use it from the host:
#
#     docker compose run --rm -T certificates 'replog cert client me --role admin --out /tmp/me >&2; tar c -C /tmp me' | tar x
#     replog status --endpoints 127.0.0.1:7001 --certificates me
x-image: &image
  image: ${REPLOG_IMAGE:-replog-node} # built once, by the service `certificates`
  pull_policy: never # a registry's image of that name is someone else's
  read_only: true
  tmpfs:
    - /tmp
  cap_drop:
    - ALL
  security_opt:
    - no-new-privileges:true

x-node: &node
  <<: *image
  depends_on:
    certificates:
      condition: service_completed_successfully
  # Under `environment`, the names of the settings would erase the values in a user's own `env_file`.
  env_file:
    - cluster/compose-settings.env
    - ${REPLOG_ENV_FILE:-cluster/compose-empty.env}
  restart: unless-stopped
  stop_grace_period: 120s
  healthcheck:
    test: ["CMD", "python3", "/opt/replog/healthcheck.py"]
    interval: 2s
    timeout: 3s
    retries: 5
    start_period: 10s
  user: "10001:10001"

x-postgres: &postgres
  image: ${REPLOG_PATRONI_IMAGE:-replog-patroni} # built once, by the service `postgres1`
  pull_policy: never
  profiles: ["patroni"]
  read_only: true
  tmpfs:
    - /tmp
  cap_drop:
    - ALL
  security_opt:
    - no-new-privileges:true
  depends_on:
    certificates:
      condition: service_completed_successfully
  restart: unless-stopped
  stop_grace_period: 60s
  healthcheck:
    test: ["CMD", "pg_isready", "--quiet"]
    interval: 2s
    timeout: 3s
    retries: 30
    start_period: 30s
  user: "10001:10001"

x-environment: &environment
  REPLOG_CLUSTER_ID: ${REPLOG_CLUSTER_ID:-compose}
  REPLOG_CERTIFICATES: /certificates
  REPLOG_INITIAL_MEMBERS: node1=node1:7000,node2=node2:7000,node3=node3:7000

x-joining: &joining
  <<: *environment
  REPLOG_INITIAL_MEMBERS: ""
  REPLOG_JOIN: node1:7000,node2:7000,node3:7000

x-size: &size
  file: cluster/compose-sizes.yml
  service: nodes-${REPLOG_NODES:-3}

services:
  certificates:
    <<: *image
    build:
      context: .
      dockerfile: cluster/Dockerfile
      args:
        BASE_IMAGE: ${REPLOG_BASE_IMAGE:-python:3.14-slim}
    user: "0:0"
    cap_add:
      - CHOWN
      - DAC_OVERRIDE
    network_mode: none
    environment:
      REPLOG_DIR: /store
      # The settings that this file decides for each node.
      REFUSED_REPLOG_NODE_ID: ${REPLOG_NODE_ID:-}
      REFUSED_REPLOG_DATA_DIR: ${REPLOG_DATA_DIR:-}
      REFUSED_REPLOG_BIND_ADDRESS: ${REPLOG_BIND_ADDRESS:-}
      REFUSED_REPLOG_PEER_BIND_ADDRESS: ${REPLOG_PEER_BIND_ADDRESS:-}
      REFUSED_REPLOG_ADVERTISE_ADDRESS: ${REPLOG_ADVERTISE_ADDRESS:-}
      REFUSED_REPLOG_INITIAL_MEMBERS: ${REPLOG_INITIAL_MEMBERS:-}
      REFUSED_REPLOG_JOIN: ${REPLOG_JOIN:-}
      REFUSED_REPLOG_EXPECTED_SIZE: ${REPLOG_EXPECTED_SIZE:-}
      REFUSED_REPLOG_TLS_CERTIFICATE: ${REPLOG_TLS_CERTIFICATE:-}
      REFUSED_REPLOG_TLS_KEY: ${REPLOG_TLS_KEY:-}
      REFUSED_REPLOG_TLS_CA: ${REPLOG_TLS_CA:-}
      IGNORED_REPLOG_CERTIFICATES: ${REPLOG_CERTIFICATES:-} # not refused, because clients on the host use it
    volumes:
      - ${REPLOG_BACKUP_VOLUME:-backups}:/backups
      - authority:/store/certificates
      - node1-certificates:/store/certificates/node1
      - node2-certificates:/store/certificates/node2
      - node3-certificates:/store/certificates/node3
      - node4-certificates:/store/certificates/node4
      - node5-certificates:/store/certificates/node5
      - prometheus-certificates:/store/certificates/prometheus
      - status-page-certificates:/store/certificates/status-page
      - postgres1-certificates:/store/certificates/postgres1
      - postgres2-certificates:/store/certificates/postgres2
      - postgres3-certificates:/store/certificates/postgres3
    entrypoint: ["sh", "-euc"]
    command:
      - |
        [ -z "$$IGNORED_REPLOG_CERTIFICATES" ] ||
          echo "REPLOG_CERTIFICATES applies only to clients on the host; the nodes use their own certificates" >&2
        refused=$$(env | sed -n 's/^REFUSED_\(REPLOG_[A-Z_]*\)=..*/\1/p')
        if [ -n "$$refused" ]; then
          echo "docker-compose.yml decides these settings for each node; remove them from .env and the shell:" $$refused >&2
          exit 1
        fi
        cd /store/certificates
        if ls node*/tls.key.locked >/dev/null 2>&1; then
          echo "A restore or recovery is unfinished: repeat it, or abandon it with cluster/compose.sh unlock" >&2
          exit 1
        fi
        issue() { [ -e $$2/tls.crt ] || replog cert "$$@"; }
        replog cert ca --if-missing
        for node in node1 node2 node3 node4 node5; do
          issue node $$node --host $$node
        done
        for monitor in prometheus status-page; do
          issue client $$monitor --role monitor
        done
        # Another compose file can name the clients of its services, as NAME:ROLE:UID.
        for client in $${CLIENTS:-}; do
          role=$${client#*:}
          issue client $${client%%:*} --role $${role%:*}
        done
        for server in postgres1 postgres2 postgres3; do
          issue client $$server --role writer --host $$server --host localhost --host 127.0.0.1
        done
        replog cert renew
        chown -R 10001:10001 node1 node2 node3 node4 node5 postgres1 postgres2 postgres3 status-page
        for client in $${CLIENTS:-}; do
          chown -R $${client##*:} $${client%%:*}
        done
        chown -R 65534:65534 prometheus
        chown 10001:10001 /backups

  node1:
    <<: *node
    environment:
      <<: *environment
      REPLOG_NODE_ID: node1
      REPLOG_ADVERTISE_ADDRESS: node1:7000
    volumes:
      - ${REPLOG_VOLUME_1:-node1}:/var/lib/replog
      - node1-certificates:/certificates:ro
      - ${REPLOG_BACKUP_VOLUME:-backups}:/backups
    ports:
      - "127.0.0.1:${REPLOG_PORT_1:-7001}:7000"

  node2:
    <<: *node
    environment:
      <<: *environment
      REPLOG_NODE_ID: node2
      REPLOG_ADVERTISE_ADDRESS: node2:7000
    volumes:
      - ${REPLOG_VOLUME_2:-node2}:/var/lib/replog
      - node2-certificates:/certificates:ro
      - ${REPLOG_BACKUP_VOLUME:-backups}:/backups
    ports:
      - "127.0.0.1:${REPLOG_PORT_2:-7002}:7000"

  node3:
    <<: *node
    environment:
      <<: *environment
      REPLOG_NODE_ID: node3
      REPLOG_ADVERTISE_ADDRESS: node3:7000
    volumes:
      - ${REPLOG_VOLUME_3:-node3}:/var/lib/replog
      - node3-certificates:/certificates:ro
      - ${REPLOG_BACKUP_VOLUME:-backups}:/backups
    ports:
      - "127.0.0.1:${REPLOG_PORT_3:-7003}:7000"

  node4:
    <<: *node
    extends: *size
    environment:
      <<: *joining
      REPLOG_NODE_ID: node4
      REPLOG_ADVERTISE_ADDRESS: node4:7000
    volumes:
      - ${REPLOG_VOLUME_4:-node4}:/var/lib/replog
      - node4-certificates:/certificates:ro
      - ${REPLOG_BACKUP_VOLUME:-backups}:/backups
    ports:
      - "127.0.0.1:${REPLOG_PORT_4:-7004}:7000"

  node5:
    <<: *node
    extends: *size
    environment:
      <<: *joining
      REPLOG_NODE_ID: node5
      REPLOG_ADVERTISE_ADDRESS: node5:7000
    volumes:
      - ${REPLOG_VOLUME_5:-node5}:/var/lib/replog
      - node5-certificates:/certificates:ro
      - ${REPLOG_BACKUP_VOLUME:-backups}:/backups
    ports:
      - "127.0.0.1:${REPLOG_PORT_5:-7005}:7000"

  # Never runs. `down --volumes` skips volumes that only inactive profiles use, and these must not outlive their CA.
  optional-volumes:
    <<: *image
    scale: 0
    depends_on:
      - certificates # which builds the image
    volumes:
      - node4:/node4
      - node5:/node5

  # For `cluster/compose.sh page`.
  status-page:
    <<: *image
    profiles: ["status-page"]
    user: "10001:10001"
    init: true
    environment:
      REPLOG_CERTIFICATES: /certificates
      REPLOG_ENDPOINTS: node1:7000,node2:7000,node3:7000,node4:7000,node5:7000
    entrypoint: ["python3", "/opt/replog/page_proxy.py", "${REPLOG_PAGE_PORT:-7080}"]
    volumes:
      - status-page-certificates:/certificates:ro
    ports:
      - "127.0.0.1:${REPLOG_PAGE_PORT:-7080}:7080"

  postgres1:
    <<: *postgres
    build:
      context: .
      dockerfile: cluster/patroni/Dockerfile
      args:
        BASE_IMAGE: ${REPLOG_PATRONI_BASE_IMAGE:-debian:bookworm-slim}
    environment:
      PATRONI_NAME: postgres1
      PATRONI_RESTAPI_CONNECT_ADDRESS: postgres1:8008
      PATRONI_POSTGRESQL_CONNECT_ADDRESS: postgres1:5432
    volumes:
      - postgres1:/var/lib/patroni
      - postgres1-certificates:/certificates:ro
    ports:
      - "127.0.0.1:${REPLOG_POSTGRES_PORT_1:-5432}:5432"

  postgres2:
    <<: *postgres
    environment:
      PATRONI_NAME: postgres2
      PATRONI_RESTAPI_CONNECT_ADDRESS: postgres2:8008
      PATRONI_POSTGRESQL_CONNECT_ADDRESS: postgres2:5432
    volumes:
      - postgres2:/var/lib/patroni
      - postgres2-certificates:/certificates:ro
    ports:
      - "127.0.0.1:${REPLOG_POSTGRES_PORT_2:-5433}:5432"

  postgres3:
    <<: *postgres
    environment:
      PATRONI_NAME: postgres3
      PATRONI_RESTAPI_CONNECT_ADDRESS: postgres3:8008
      PATRONI_POSTGRESQL_CONNECT_ADDRESS: postgres3:5432
    volumes:
      - postgres3:/var/lib/patroni
      - postgres3-certificates:/certificates:ro
    ports:
      - "127.0.0.1:${REPLOG_POSTGRES_PORT_3:-5434}:5432"

  prometheus:
    image: ${REPLOG_PROMETHEUS_IMAGE:-prom/prometheus:v2.53.0}
    profiles: ["monitoring"]
    restart: unless-stopped
    depends_on:
      certificates:
        condition: service_completed_successfully
    volumes:
      - prometheus-certificates:/certificates:ro
      - ./cluster/monitoring/prometheus.yml:/etc/prometheus/prometheus.yml:ro
      - ./cluster/monitoring/alerts.yml:/etc/prometheus/alerts.yml:ro
      - prometheus:/prometheus
    ports:
      - "127.0.0.1:9090:9090"

  grafana:
    image: ${REPLOG_GRAFANA_IMAGE:-grafana/grafana:11.1.0}
    profiles: ["monitoring"]
    restart: unless-stopped
    depends_on:
      - prometheus
    environment:
      # Read-only without a login, and no administrator with a default password.
      GF_AUTH_ANONYMOUS_ENABLED: "true"
      GF_AUTH_DISABLE_LOGIN_FORM: "true"
      GF_SECURITY_DISABLE_INITIAL_ADMIN_CREATION: "true"
      GF_ANALYTICS_REPORTING_ENABLED: "false"
      GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH: /etc/grafana/dashboards/replog.json
    volumes:
      - ./cluster/monitoring/grafana/datasources.yml:/etc/grafana/provisioning/datasources/replog.yml:ro
      - ./cluster/monitoring/grafana/dashboards.yml:/etc/grafana/provisioning/dashboards/replog.yml:ro
      - ./cluster/monitoring/grafana/replog.json:/etc/grafana/dashboards/replog.json:ro
    ports:
      - "127.0.0.1:3000:3000"

volumes:
  node1:
  node2:
  node3:
  node4:
  node5:
  backups:
  authority:
  node1-certificates:
  node2-certificates:
  node3-certificates:
  node4-certificates:
  node5-certificates:
  status-page-certificates:
  prometheus-certificates:
  prometheus:
  postgres1:
  postgres2:
  postgres3:
  postgres1-certificates:
  postgres2-certificates:
  postgres3-certificates:
