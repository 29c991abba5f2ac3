#!/usr/bin/env python3
"""Generates grafana/dashboards/*.json from grafana/definitions/*.toml (see grafana/README.md)."""

import argparse
import json
import re
import sys
import tomllib
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

Json = dict[str, Any]

GRAFANA = Path(__file__).resolve().parent.parent / "grafana"
DATA_SOURCE = {"type": "prometheus", "uid": "${datasource}"}
TAG = "enfilade"
GRID_WIDTH = 24
# The height of a panel, and the number of panels that fit on a line, by type.
SHAPES = {"stat": (4, 6), "table": (8, 2), "timeseries": (8, 3)}
GREY = "#6e7079"
COLORS = {"good": "green", "warning": "orange", "critical": "red"}
# The words that give a series or a cell its colour, by severity. The last match wins.
WORDS = {
    "good": "whole|healthy|usable",
    "warning": "warning|degraded|slow|stranded|not ready",
    "critical": "critical|failure|at_risk|unreadable|unreachable|gone|failing|foreign|full|errors"
    "|port",
}
STATE_LEGEND = re.compile(r"{{(health|state)}}|^(healthy|server errors|{{kind}} space)$")
# A metric name with its optional label matchers. The first branch skips string literals.
SERIES = re.compile(r'"[^"]*"|\b(enfilade_\w+|process_\w+|up|ALERTS)\b(?:\{([^}]*)\})?')


@dataclass
class Panel:
    title: str
    description: str
    # PromQL by legend.
    queries: dict[str, str]
    type: str = "timeseries"
    unit: str = "short"
    # The values from which a stat is orange and red.
    warning: float | None = None
    critical: float | None = None
    # Whether it is orange and red below those values instead.
    below: bool = False
    # The texts that a stat shows for 0, 1, 2 and so on.
    states: list[str] = field(default_factory=list)
    # For a chart whose series all count faults: a key of COLORS.
    severity: str | None = None
    # The heading of a table's values, which are hidden without one.
    value: str | None = None


@dataclass
class Style:
    """The settings of a panel that depend on its type."""

    defaults: Json
    options: Json
    overrides: list[Json] = field(default_factory=list)
    transformations: list[Json] = field(default_factory=list)


@dataclass
class Dashboard:
    title: str
    description: str
    # The fields of each panel, by the title of its row and by its own title.
    rows: dict[str, dict[str, Json]]
    # Label matchers that every series of the dashboard gets.
    selector: str = ""
    # The series that supply the choices of a variable, by the name of the variable and its label.
    variables: dict[str, str] = field(default_factory=dict)


def one_line(text: str) -> str:
    return " ".join(text.split())


def restrict(query: str, selector: str = "") -> str:
    """Restricts every series in `query` to the chosen job and to `selector`."""

    def replace(match: re.Match[str]) -> str:
        if not match[1]:
            return match[0]
        matchers = ", ".join(filter(None, ['job="$job"', selector, match[2]]))
        return f"{match[1]}{{{matchers}}}"

    return SERIES.sub(replace, one_line(query))


def stat_style(panel: Panel) -> Style:
    limits = [("green", 0.0), ("orange", panel.warning), ("red", panel.critical)]
    limits = [(color, at) for color, at in limits if at is not None]
    if panel.below:
        starts = [0.0, *(at for _, at in reversed(limits[1:]))]
        limits = [(color, at) for (color, _), at in zip(reversed(limits), starts, strict=True)]
    steps: list[Json] = [{"color": color, "value": at} for color, at in limits if len(limits) > 1]
    # Grafana gives missing data the colour of the base.
    base = {"color": GREY if steps else "text", "value": None}
    defaults: Json = {"thresholds": {"mode": "absolute", "steps": [base, *steps]}}
    if panel.states:
        texts = {str(value): {"text": text} for value, text in enumerate(panel.states)}
        defaults["mappings"] = [{"type": "value", "options": texts}]
    options = {
        "colorMode": "background" if steps else "none",
        "graphMode": "none",
        "reduceOptions": {"calcs": ["lastNotNull"]},
    }
    return Style(defaults, options)


def timeseries_style(panel: Panel) -> Style:
    defaults: Json = {"custom": {"fillOpacity": 8, "showPoints": "never"}}
    if panel.severity:
        defaults["color"] = {"mode": "shades", "fixedColor": COLORS[panel.severity]}
    options = {
        "legend": {"calcs": [], "displayMode": "list", "placement": "bottom", "showLegend": True},
        "tooltip": {"mode": "multi", "sort": "desc"},
    }
    # Only states are matched, so that a bucket named "gone" is not red.
    has_states = any(STATE_LEGEND.search(legend) for legend in panel.queries)
    overrides = [
        {
            "matcher": {"id": "byRegexp", "options": rf"/.*\b({words})\b.*/"},
            "properties": [{"id": "color", "value": {"mode": "fixed", "fixedColor": COLORS[it]}}],
        }
        for it, words in WORDS.items()
        if has_states
    ]
    return Style(defaults, options, overrides)


def table_style(panel: Panel) -> Style:
    """A table has one query, and a column for each label in its legend."""
    (legend,) = panel.queries
    names = {label: label.capitalize() for label in re.findall(r"{{(\w+)}}", legend)}
    if panel.value:
        names["Value"] = panel.value
    order = {name: index for index, name in enumerate(names)}
    transformations = [
        {"id": "filterFieldsByName", "options": {"include": {"names": list(names)}}},
        {"id": "organize", "options": {"indexByName": order, "renameByName": names}},
    ]
    colors = {word: {"color": COLORS[it]} for it in WORDS for word in WORDS[it].split("|")}
    properties = [
        {"id": "mappings", "value": [{"type": "value", "options": colors}]},
        {"id": "custom.cellOptions", "value": {"type": "color-text"}},
        {"id": "color", "value": {"mode": "fixed", "fixedColor": "text"}},
    ]
    columns = [
        {"matcher": {"id": "byName", "options": heading}, "properties": properties}
        for label, heading in names.items()
        if label in ("severity", "state")
    ]
    # Without this, Grafana formats a label such as "1001" as a number, with the unit.
    columns.append(
        {
            "matcher": {"id": "byType", "options": "string"},
            "properties": [{"id": "unit", "value": "string"}],
        }
    )
    options = {"showHeader": True, "sortBy": [{"displayName": next(iter(names.values()))}]}
    return Style({}, options, columns, transformations)


def render_panel(panel: Panel, selector: str) -> Json:
    styles = {"stat": stat_style, "table": table_style, "timeseries": timeseries_style}
    style, is_chart = styles[panel.type](panel), panel.type == "timeseries"
    targets = [
        {
            "refId": chr(ord("A") + index),
            "expr": restrict(query, selector),
            "legendFormat": legend,
            "instant": not is_chart,
            "range": is_chart,
        }
        | ({"format": "table"} if panel.type == "table" else {})
        for index, (legend, query) in enumerate(panel.queries.items())
    ]
    defaults = {"unit": panel.unit, "min": 0} | style.defaults
    return {
        "title": panel.title,
        "type": panel.type,
        "description": one_line(panel.description),
        "targets": targets,
        "datasource": DATA_SOURCE,
        "fieldConfig": {"defaults": defaults, "overrides": style.overrides},
        "options": style.options,
    } | ({"transformations": style.transformations} if style.transformations else {})


def render_rows(dashboard: Dashboard) -> list[Json]:
    """Lays out the rows from the top down. The panels of a line share its width equally."""
    rendered: list[Json] = []
    top = 0

    def place(item: Json, left: int, width: int, height: int) -> None:
        position = {"x": left, "y": top, "w": width, "h": height}
        rendered.append(item | {"id": len(rendered) + 1, "gridPos": position})

    for row, fields in dashboard.rows.items():
        place({"title": row, "type": "row", "collapsed": False, "panels": []}, 0, GRID_WIDTH, 1)
        top += 1
        panels = [Panel(title, **values) for title, values in fields.items()]
        height, per_line = SHAPES[panels[0].type]
        for start in range(0, len(panels), per_line):
            line = panels[start : start + per_line]
            for index, panel in enumerate(line):
                left, right = (at * GRID_WIDTH // len(line) for at in (index, index + 1))
                place(render_panel(panel, dashboard.selector), left, right - left, height)
            top += height
    return rendered


def label_variable(label: str, series: str) -> Json:
    return {
        "name": label,
        "label": label.capitalize(),
        "type": "query",
        "datasource": DATA_SOURCE,
        "query": f"label_values({series}, {label})",
        "refresh": 2,  # whenever the time range changes
        "sort": 7,  # natural order
    }


def render_variables(dashboard: Dashboard) -> list[Json]:
    source = {
        "name": "datasource",
        "label": "Data source",
        "type": "datasource",
        "query": "prometheus",
    }
    job = label_variable("job", "enfilade_admin_ready")
    job["current"] = {"text": "enfilade", "value": "enfilade"}
    # ".*" also matches series without the label, such as those of a single `up` process.
    any_value = {
        "multi": True,
        "includeAll": True,
        "allValue": ".*",
        "current": {"text": "All", "value": "$__all"},
    }
    filters = dashboard.variables.items()
    return [source, job, *(label_variable(k, restrict(v)) | any_value for k, v in filters)]


def render(name: str, dashboard: Dashboard) -> str:
    """Returns the JSON of a dashboard, with one line for each setting and each panel."""
    link = {
        "title": "Enfilade",
        "type": "dashboards",
        "tags": [TAG],
        "asDropdown": False,
        "includeVars": True,
        "keepTime": True,
        "targetBlank": False,
        "icon": "dashboard",
        "tooltip": "",
    }
    settings = {
        "uid": f"enfilade-{name}",
        "title": f"Enfilade: {dashboard.title}",
        "description": one_line(dashboard.description),
        "tags": [TAG],
        "schemaVersion": 39,
        "editable": True,
        "graphTooltip": 1,  # one crosshair for all panels
        "refresh": "10s",
        "time": {"from": "now-30m", "to": "now"},
        "timezone": "browser",
        "links": [link],
        "templating": {"list": render_variables(dashboard)},
    }
    head = "".join(f'  "{key}": {json.dumps(value)},\n' for key, value in settings.items())
    panels = ",\n".join(f"    {json.dumps(panel)}" for panel in render_rows(dashboard))
    return f'{{\n{head}  "panels": [\n{panels}\n  ]\n}}\n'


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--check", action="store_true", help="only fail if a dashboard is stale")
    check = parser.parse_args().check
    for source in sorted((GRAFANA / "definitions").glob("*.toml")):
        try:
            text = render(source.stem, Dashboard(**tomllib.loads(source.read_text())))
        except (tomllib.TOMLDecodeError, TypeError, KeyError) as error:
            sys.exit(f"{source} is not a valid definition: {error}; see grafana/README.md")
        target = GRAFANA / "dashboards" / f"{source.stem}.json"
        if not check:
            target.write_text(text)
        elif not target.exists() or target.read_text() != text:
            sys.exit(f"{target} is stale; run scripts/dashboards.py")


if __name__ == "__main__":
    main()
