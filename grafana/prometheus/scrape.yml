# Prometheus configuration for an Enfilade cluster on loopback. For any other, `enfilade monitoring`
# writes one with credentials and the certificate authority. grafana/README.md explains both.
#
#   prometheus --config.file=grafana/prometheus/scrape.yml

global:
  scrape_interval: 5s
  evaluation_interval: 5s

rule_files:
  - alerts.yml

scrape_configs:
  - job_name: enfilade
    # Some metrics have an `enclosure` label of their own, which must win over that of the target.
    honor_labels: true
    # Every admin port lists all processes of the cluster.
    http_sd_configs:
      - url: http://127.0.0.1:9001/prometheus/targets
        refresh_interval: 10s
    # Discovery does not list NAS volumes. Add the address of each one's --metrics:
    # static_configs:
    #   - targets: ["nas1.example.com:9464"]
    #     labels: {role: nas}
