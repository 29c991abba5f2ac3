"""Runs Prometheus with the shipped configuration, and reads the shipped dashboards."""

import json
import os
import re
import shutil
import socket
import urllib.error
import urllib.parse
import urllib.request
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import cluster

ROOT = Path(__file__).resolve().parents[2]
GRAFANA = ROOT / "grafana"
# The values that Grafana substitutes when a dashboard opens.
VARIABLES = {
    "$job": "enfilade",
    "$chain": ".*",
    "$enclosure": ".*",
    "$bucket": ".*",
    "$__rate_interval": "5m",
}


def dashboards():
    """Returns the dashboards by file name, without the extension."""
    paths = sorted(GRAFANA.glob("dashboards/*.json"))
    return {path.stem: json.loads(path.read_text()) for path in paths}


def panel_queries():
    """Yields the name of the dashboard, the title of the panel, and each of its targets."""
    for name, dashboard in dashboards().items():
        for panel in dashboard["panels"]:
            for target in panel.get("targets", []):
                yield name, panel["title"], target


def expand(query, **chosen):
    values = VARIABLES | {f"${name}": value for name, value in chosen.items()}
    return re.sub(r"\$\w+", lambda match: values[match[0]], query)


def get(url):
    try:
        with urllib.request.urlopen(url, timeout=cluster.TIMEOUT) as response:
            return response.read().decode()
    except urllib.error.HTTPError as error:
        raise AssertionError(f"{url}: {error.code} {error.read().decode()}") from None


@dataclass
class Prometheus:
    address: str

    def api(self, route, **parameters):
        query = urllib.parse.urlencode(parameters)
        return json.loads(get(f"http://{self.address}/api/v1/{route}?{query}"))["data"]

    def query(self, query):
        """Returns the labels of each series that the query yields now."""
        return [series["metric"] for series in self.api("query", query=query)["result"]]

    def enclosures(self):
        """Returns the chain of each enclosure that is scraped successfully."""
        scraped = self.query('up{enclosure!=""} == 1')
        return {int(labels["enclosure"]): int(labels["chain"]) for labels in scraped}

    def alerts(self, name, state="firing|pending"):
        return self.query(f'ALERTS{{alertname=~"{name}", alertstate=~"{state}"}}')


@contextmanager
def start(folder, admin):
    """Runs Prometheus with scrape.yml, changing only the admin address that it discovers from."""
    shipped = (GRAFANA / "prometheus/scrape.yml").read_text()
    assert shipped.count("127.0.0.1:9001") == 1
    (folder / "scrape.yml").write_text(shipped.replace("127.0.0.1:9001", admin))
    shutil.copy(GRAFANA / "prometheus/alerts.yml", folder)
    with serve(folder, "scrape.yml") as prometheus:
        yield prometheus


@contextmanager
def serve(folder, config):
    """Runs Prometheus with a configuration file, and keeps its data in `folder`."""
    with socket.create_server(("127.0.0.1", 0)) as free:
        address = f"127.0.0.1:{free.getsockname()[1]}"
    command = [
        os.environ["PROMETHEUS"],
        f"--config.file={config}",
        "--storage.tsdb.path=data",
        f"--web.listen-address={address}",
    ]

    def is_ready(_):
        return "Server is ready" in (folder / "stderr").read_text()

    with cluster.background(command, folder, is_ready, {}):
        yield Prometheus(address)
