"""Prometheus watches a cluster that was deployed on hosts in network namespaces. Needs root."""

import hosts
import monitoring

from cluster import wait_for


def test_prometheus_follows_a_joining_host_and_the_loss_of_a_drive(tmp_path):
    with hosts.start(tmp_path) as network:
        first = network.create()
        for _ in range(5):
            network.join()
        wait_for(lambda: first.status()["healthy"])
        first.operate(hosts.guide_command("enfilade monitoring"))
        with monitoring.serve(tmp_path, "monitor/prometheus/prometheus.yml") as prometheus:
            wait_for(lambda: len(prometheus.enclosures()) == 6)
            seventh = network.join()
            wait_for(lambda: 7 in prometheus.enclosures())
            (target,) = prometheus.query('up{enclosure="7"}')
            assert f"https://{target['instance']}" == seventh.admin

            wait_for(lambda: prometheus.query('enfilade_gateway_connections{enclosure="7"}'))
            for _, _, panel_query in monitoring.panel_queries():
                prometheus.query(monitoring.expand(panel_query["expr"]))

            folder = seventh.drives[0]
            seventh.run(f"find {folder} -mindepth 1 -delete")
            wait_for(lambda: prometheus.alerts("EnfiladeDriveFailing", "firing"))
            (alert,) = prometheus.alerts("EnfiladeDriveFailing", "firing")
            assert alert["enclosure"] == "7"
            seventh.run(f"umount --lazy {folder} && mount -t tmpfs -o size=1g none {folder}")
            seventh.run(f"enfilade drive replace {alert['drive']} {folder}")
            wait_for(lambda: not prometheus.alerts("EnfiladeDriveFailing|EnfiladeVolumes.*"))

            (group,) = prometheus.api("rules")["groups"]
            assert {rule["health"] for rule in group["rules"]} == {"ok"}
