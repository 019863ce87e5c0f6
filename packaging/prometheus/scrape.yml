# Prometheus for Kiva: prometheus --config.file scrape.yml
#
# The addresses are those of `kiva playground`. Keep the names of the jobs: the rules, and the
# dashboards of TiKV and PD, select by them.
#
# With TLS, add to both jobs:
#   scheme: https
#   tls_config: {ca_file: /etc/kiva/ca.pem}
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - kiva.rules.yml

scrape_configs:
  # Every scheduler member at its own address, never through a load balancer.
  - job_name: pd
    static_configs:
      - targets: ["127.0.0.1:2379"]

  # The status address of every store.
  - job_name: tikv
    static_configs:
      - targets: ["127.0.0.1:20180", "127.0.0.1:20181", "127.0.0.1:20182"]
