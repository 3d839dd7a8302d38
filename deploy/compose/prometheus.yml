global:
  scrape_interval: 15s
  evaluation_interval: 15s
rule_files: [alerts.yml]
scrape_configs:
  - job_name: malachi
    authorization:
      credentials_file: /run/secrets/metrics-token
    static_configs:
      - targets: ["n1:4041", "n2:4041", "n3:4041"]
