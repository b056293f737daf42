apiVersion: 1
providers:
  - name: replog
    type: file
    options:
      path: /etc/grafana/dashboards
