# prometheus.yaml for the members of compose.tls.yaml.
global:
  scrape_interval: 10s
  evaluation_interval: 10s
rule_files:
  - alerts.yaml
scrape_configs:
  - job_name: etcd
    scheme: https
    tls_config: {ca_file: /ca.pem}
    static_configs:
      - targets: [infra0:2379, infra1:2379, infra2:2379]
