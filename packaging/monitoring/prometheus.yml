# Prometheus for a cluster without TLS and tokens.
rule_files: [alerts.yml]

scrape_configs:
  - job_name: vaultdb # use one job per cluster, with a name that begins with "vaultdb"
    scrape_interval: 5s
    static_configs:
      - targets: [vault0:11000, vault1:11000, vault2:11000, vault3:11000, vault4:11000]
