# Prometheus's configuration for the compose profile `monitoring`; see docs/operate/monitoring.md.
global:
  scrape_interval: 10s
  evaluation_interval: 10s

rule_files: [alerts.yml]

scrape_configs:
  - job_name: ewallet
    # An API key with the scope `monitor`. The file is empty if authentication is off.
    authorization: {credentials_file: monitor-key}
    static_configs:
      - targets: ["proxy-1:8080", "proxy-2:8080"]

  - job_name: wallet-backup
    static_configs:
      - targets: ["backup:9465"]
