# Prometheus of the compose file's profile `monitoring`.
global:
  scrape_interval: 5s
  evaluation_interval: 5s
rule_files:
  - alerts.yml
scrape_configs:
  - job_name: replog
    scheme: https
    tls_config:
      ca_file: /certificates/ca.crt
      cert_file: /certificates/tls.crt
      key_file: /certificates/tls.key
    static_configs:
      - targets: ["node1:7000", "node2:7000", "node3:7000"]
