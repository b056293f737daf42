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
      server_name: replog # in every node's certificate
    static_configs:
      - targets: ["node1:7000", "node2:7000", "node3:7000"]
    # These names resolve only while the cluster has five nodes.
    dns_sd_configs:
      - {names: [node4, node5], type: A, port: 7000}
    relabel_configs:
      - {source_labels: [__meta_dns_name], regex: (.+), target_label: instance, replacement: "$1:7000"}
