apiVersion: 1
providers:
  - name: ewallet
    type: file
    options: {path: /etc/grafana/dashboards}
