"""Checks the files under grafana/ with promtool and Grafana's schema package, without a cluster."""

import json
import os
import shutil
import subprocess
from pathlib import Path

import monitoring

from cluster import TIMEOUT, run

RULES = monitoring.GRAFANA / "prometheus"


def type_errors(folder, dashboards):
    """Returns the names of the dashboards that TypeScript rejects, and its output."""
    modules = Path(os.environ["GRAFANA_SCHEMA"]) / "node_modules"
    (folder / "node_modules").symlink_to(modules)
    shutil.copy(Path(__file__).with_name("grafana-types.ts"), folder)
    for name, text in dashboards.items():
        head = 'import type { DashboardFile } from "./grafana-types";'
        (folder / f"{name}.ts").write_text(f"{head} export const file: DashboardFile = {text};")
    flags = ["--strict", "--noEmit", "--skipLibCheck", "--module", "preserve", "--lib", "es2022"]
    done = subprocess.run(
        [modules / ".bin/tsc", *flags, *(f"{name}.ts" for name in dashboards)],
        cwd=folder,
        capture_output=True,
        text=True,
        timeout=TIMEOUT,
        check=False,
    )
    errors = [line for line in done.stdout.splitlines() if "error TS" in line]
    assert bool(errors) == bool(done.returncode), done.stdout + done.stderr
    return {line.partition(".ts(")[0] for line in errors}, done.stdout


def test_promtool_accepts_the_configuration_and_the_rules():
    run(os.environ["PROMTOOL"], "check", "config", "--lint-fatal", RULES / "scrape.yml")


def test_the_promtool_tests_of_the_alerts_pass():
    run(os.environ["PROMTOOL"], "test", "rules", RULES / "alerts_test.yml")


def test_the_dashboards_conform_to_the_schema(tmp_path):
    texts = {name: json.dumps(one, indent=1) for name, one in monitoring.dashboards().items()}
    rejected, output = type_errors(tmp_path, texts)
    assert not rejected, output


def test_the_schema_rejects_misspelt_keys_and_wrong_values(tmp_path):
    text = json.dumps(monitoring.dashboards()["overview"])
    mistakes = {
        "setting": ('"timezone"', '"timeZone"'),
        "variable": ('"type": "query"', '"type": "search"'),
        "position": ('"w": 24', '"w": "24"'),
        "panel": ('"type": "stat"', '"type": "stats"'),
        "option": ('"graphMode": "none"', '"graphMode": "off"'),
        "field": ('"fillOpacity"', '"fill"'),
        "query": ('"refId"', '"ref"'),
    }
    broken = {name: text.replace(*mistake, 1) for name, mistake in mistakes.items()}
    rejected, output = type_errors(tmp_path, broken)
    assert rejected == set(mistakes), output


def test_the_nine_dashboards_link_to_each_other():
    dashboards = monitoring.dashboards()
    names = "overview chains drives s3 metadata growth tiering nas efficiency"
    assert sorted(dashboards) == sorted(names.split())
    for name, dashboard in dashboards.items():
        assert dashboard["uid"] == f"enfilade-{name}"
        (link,) = dashboard["links"]
        assert all(set(link["tags"]) <= set(other["tags"]) for other in dashboards.values())
