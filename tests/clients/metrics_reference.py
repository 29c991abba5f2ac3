"""Generates the tables of docs/reference/metrics.md from the /metrics pages of running processes."""

import re
from dataclasses import dataclass, field

from monitoring import ROOT

PATH = ROOT / "docs/reference/metrics.md"
MARKER = "<!-- The rest of this page is generated. -->\n"
# A metric belongs to the first section whose prefix it has.
SECTIONS = {
    "enfilade_admin_": "Cluster status",
    "enfilade_class_": "Storage classes",
    "enfilade_quota_": "Quotas",
    "enfilade_qos_": "Limits and shares",
    "enfilade_select_": "S3 Select",
    "enfilade_gateway_": "Gateway",
    "enfilade_audit_": "Audit log",
    "enfilade_remote_": "Remotes",
    "enfilade_cluster_": "Metadata service",
    "enfilade_storage_node_": "Storage node",
    "enfilade_drive_": "Drive hardware",
    "enfilade_nas_": "NAS volumes",
    "": "Process",
}
ROW = re.compile(r"^\| `(\w+)` \| (\w+) \| (.*?) ?\| (.*) \|$", re.MULTILINE)


@dataclass
class Metric:
    type: str
    help: str
    labels: set[str] = field(default_factory=set)


def parse(page):
    """Returns the metrics of a page in Prometheus's text format, by name."""
    metrics = {}
    for family in page.split("# HELP ")[1:]:
        help_line, type_line, *samples = family.splitlines()
        name, text = help_line.split(" ", 1)
        labels = {one for line in samples for one in re.findall(r'(\w+)="(?:\\.|[^"\\])*"', line)}
        metrics[name] = Metric(type_line.split()[-1], text.removesuffix(".") + ".", labels - {"le"})
    return metrics


def documented():
    """Returns the metrics that the reference lists now, by name."""
    rows = ROW.findall(PATH.read_text().partition(MARKER)[2])
    return {
        name: Metric(kind, text, set(re.findall(r"\w+", labels)))
        for name, kind, labels, text in rows
    }


def render(metrics):
    """Returns the reference with its present introduction and the given metrics."""
    text = PATH.read_text().partition(MARKER)[0] + MARKER
    left = dict(sorted(metrics.items()))
    for prefix, title in SECTIONS.items():
        text += f"\n## {title}\n\n| Name | Type | Labels | Help |\n|---|---|---|---|\n"
        for name in [name for name in left if name.startswith(prefix)]:
            metric = left.pop(name)
            labels = ", ".join(f"`{label}`" for label in sorted(metric.labels))
            text += f"| `{name}` | {metric.type} | {labels} | {metric.help} |\n"
    return text
