# An embedded cluster with Prometheus and Grafana, for evaluation on one machine. The secrets have
# no defaults; docs/operations/install.md shows how to set them.

name: enfilade

services:
  enfilade:
    build: .
    # The host's clients arrive from Docker's own network. The ports are published on loopback only.
    command: >-
      up --s3 0.0.0.0:9000 --admin 0.0.0.0:9001
      --plaintext-from 10.0.0.0/8,172.16.0.0/12,192.168.0.0/16
    environment:
      ENFILADE_ROOT_USER: ${ENFILADE_ROOT_USER:?set it in .env}
      ENFILADE_ROOT_PASSWORD: ${ENFILADE_ROOT_PASSWORD:?set it in .env}
    ports:
      - 127.0.0.1:9000:9000
      - 127.0.0.1:9001:9001
    volumes:
      - enfilade:/var/lib/enfilade
    ulimits:
      nofile: 65536
    read_only: true
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    # The process stops within 25 seconds of SIGTERM.
    stop_grace_period: 30s
    restart: unless-stopped

  prometheus:
    image: prom/prometheus:v3.5.0
    ports:
      - 127.0.0.1:9090:9090
    volumes:
      - ./packaging/compose/prometheus.yml:/etc/prometheus/prometheus.yml:ro
      - ./grafana/prometheus/alerts.yml:/etc/prometheus/alerts.yml:ro
      - prometheus:/prometheus
    secrets: [root_user, root_password]
    restart: unless-stopped

  grafana:
    image: grafana/grafana:13.2.3
    environment:
      GF_SECURITY_ADMIN_PASSWORD: ${GRAFANA_PASSWORD:?set it in .env}
      GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH: /etc/grafana/dashboards/overview.json
    ports:
      - 127.0.0.1:3000:3000
    volumes:
      - ./packaging/compose/datasource.yml:/etc/grafana/provisioning/datasources/prometheus.yml:ro
      - ./grafana/provisioning/dashboards:/etc/grafana/provisioning/dashboards:ro
      - ./grafana/dashboards:/etc/grafana/dashboards:ro
      - grafana:/var/lib/grafana
    restart: unless-stopped

secrets:
  root_user:
    environment: ENFILADE_ROOT_USER
  root_password:
    environment: ENFILADE_ROOT_PASSWORD

volumes:
  enfilade:
  prometheus:
  grafana:
