# Prometheus settings for a cluster on this machine. Every process serves /metrics at its admin
# address; no credentials are needed for it.
#
#   prometheus --config.file=grafana/prometheus/scrape.yml

global:
  scrape_interval: 5s
  evaluation_interval: 5s

rule_files:
  - alerts.yml

scrape_configs:
  # `enfilade up` in one process, or its parent with --processes: gateway and, in one process,
  # everything else.
  - job_name: enfilade
    static_configs:
      - targets: ["127.0.0.1:9001"]
        labels:
          role: up
    # One process per enclosure of `enfilade up --processes`. grafana/README.md has the command that
    # writes this file from run.json; without it there is nothing more to scrape.
    file_sd_configs:
      - files: ["targets/*.json"]
        refresh_interval: 10s
