# grafana/prometheus/scrape.yml with the host name and the secrets of compose.yaml.

global:
  scrape_interval: 5s
  evaluation_interval: 5s

rule_files:
  - alerts.yml

scrape_configs:
  - job_name: enfilade
    honor_labels: true
    basic_auth: &login
      username_file: /run/secrets/root_user
      password_file: /run/secrets/root_password
    http_sd_configs:
      - url: http://enfilade:9001/prometheus/targets
        refresh_interval: 10s
        basic_auth: *login
