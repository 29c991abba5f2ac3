// The history of the cluster's events, newest first.

import { get } from "../lib/api.js";
import { h, patch } from "../lib/dom.js";
import { capitalized, count, time } from "../lib/format.js";
import { poll } from "../lib/poll.js";
import { href } from "../lib/router.js";
import { table } from "../lib/table.js";
import { badge, banner, card, empty, pageHeader, prose } from "../lib/ui.js";
import { select, silence } from "../pages/common.js";
import { linked } from "./model.js";

/** @import { Page } from "../lib/router.js" */
/** @import { Column } from "../lib/table.js" */
/** @import { Tone } from "../lib/ui.js" */
/** @typedef {{time_ms: number, severity: string, subject: string, message: string}} Entry */

/** In hours. The first option of each list is the default. @type {[string, string][]} */
const RANGES = [
  ["", "Last 24 hours"],
  ["1", "Last hour"],
  ["168", "Last 7 days"],
  ["all", "All"],
];
/** @type {[string, string][]} */
const SEVERITIES = [["", "All"], ["warning", "Warnings and errors"], ["error", "Errors"]];
/** @type {Record<string, Tone>} */
const TONES = { warning: "warn", error: "bad" };

/** The most that the API returns. The page filters by severity, so it asks for all of them. */
const EVENTS_MAX = 10_000;
const REFRESH_SECONDS = 30;

/** @type {Column<Entry>[]} */
const COLUMNS = [
  { label: "Time", cell: (event) => time(event.time_ms), sort: (event) => event.time_ms },
  { label: "Severity", cell: ({ severity }) => badge(capitalized(severity), TONES[severity]) },
  { label: "Subject", cell: (event) => linked(event.subject) },
  { label: "Event", cell: (event) => linked(event.message) },
];

/** @param {Page} page */
export function render(page) {
  /** @type {(name: string, options: [string, string][]) => string} */
  const oneOf = (name, options) => options.find(([one]) => one === page.query.get(name))?.[0] ?? "";
  const view = { hours: oneOf("hours", RANGES), severity: oneOf("severity", SEVERITIES) };
  const notes = h("div", { class: "stack slot" });
  const list = table({
    label: "Events",
    columns: COLUMNS,
    key: (event) => `${event.time_ms} ${event.subject}`,
    filter: (event) => `${event.subject} ${event.message}`,
    empty: () => empty("No events", "Choose a longer time range, or another severity."),
  });

  const refresh = poll(page, load, REFRESH_SECONDS);
  async function load() {
    const { hours, severity } = view;
    const since = hours === "all" ? 0 : Date.now() - Number(hours || 24) * 3_600_000;
    const route = `/events?since_ms=${since}&limit=${EVENTS_MAX}`;
    /** @type {{events: Entry[], silent: string[]}} */
    const { events, silent } = await get(route, page.signal);
    const cut = `Only the newest ${count(EVENTS_MAX)} events of this time range were loaded.`;
    patch(
      notes,
      silence(silent, "process", "processes"),
      events.length >= EVENTS_MAX && banner("info", cut),
    );
    const wanted = events.filter((one) => !severity || [severity, "error"].includes(one.severity));
    list.set(wanted.reverse());
  }

  /** @param {Partial<typeof view>} change */
  function choose(change) {
    Object.assign(view, change);
    history.replaceState(null, "", href(["events"], view));
    refresh();
  }

  const bundle =
    "To report a problem, run `enfilade support-bundle`. It writes the events, the status and " +
    "the host's log to one file, without secrets or object names.";
  page.root.classList.add("events");
  page.root.append(
    pageHeader(
      "Events",
      "What happened to the drives, the enclosures and the cluster.",
      select("Time range", RANGES, view.hours, (hours) => choose({ hours })),
      select("Severity", SEVERITIES, view.severity, (severity) => choose({ severity })),
    ),
    notes,
    card({ flush: true }, list.element),
    h("p", { class: "muted" }, prose(bundle)),
  );
}
