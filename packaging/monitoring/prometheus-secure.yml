# Prometheus for a cluster that was made with `vaultdb config init --secure`. Put keys/ca.crt of the cluster beside this
# file, and the token: vaultdb token create scraper --may metrics --file scraper.token
# Targets are named as in the configuration of the cluster, since certificates are valid for these names.
rule_files: [alerts.yml]

scrape_configs:
  - job_name: vaultdb # use one job per cluster, with a name that begins with "vaultdb"
    scrape_interval: 5s
    scheme: https
    tls_config: {ca_file: ca.crt}
    authorization: {credentials_file: scraper.token}
    static_configs:
      - targets: [vault0:11000, vault1:11000, vault2:11000, vault3:11000, vault4:11000]
