# Adds the web application to a cluster's compose file. docs/compose.md is the guide.
services:
  certificates:
    environment:
      CLIENTS: web:writer:10002 # NAME:ROLE:UID of each client, separated by spaces
    volumes:
      - web-certificates:/store/certificates/web

  web:
    image: ${REPLOG_IMAGE:-replog-node} # the nodes' image has replog, this directory and its requirements
    pull_policy: never
    entrypoint: ["gunicorn", "web:app", "--bind", "0.0.0.0:8000", "--threads", "8"]
    user: "10002:10002"
    read_only: true
    tmpfs:
      - /tmp
    cap_drop:
      - ALL
    security_opt:
      - no-new-privileges:true
    restart: unless-stopped
    healthcheck: # a deployment waits for this, and fails unless it passes
      test: [CMD, python3, -c, "import urllib.request as r; r.urlopen('http://127.0.0.1:8000/')"]
      interval: 5s
      start_period: 20s
    depends_on:
      certificates:
        condition: service_completed_successfully
    environment:
      HOME: /tmp
      REPLOG_ENDPOINTS: node1:7000,node2:7000,node3:7000
      REPLOG_CERTIFICATES: /certificates
    volumes:
      - web-certificates:/certificates:ro
    ports:
      - "127.0.0.1:${WEB_PORT:-8000}:8000"

volumes:
  web-certificates:
