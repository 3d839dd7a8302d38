apiVersion: 1
providers:
  - name: malachi
    type: file
    options:
      path: /etc/grafana/dashboards
