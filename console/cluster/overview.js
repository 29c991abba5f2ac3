// The start page: health, capacity and traffic.

import { get } from "../lib/api.js";
import { h, patch } from "../lib/dom.js";
import { bytes, count, percent, plural, rate } from "../lib/format.js";
import { poll } from "../lib/poll.js";
import { href } from "../lib/router.js";
import { badge, banner, card, loading, pageHeader, progress, statistic } from "../lib/ui.js";
import { suggestionCard } from "../pages/classes.js";
import { chart } from "./chart.js";
import { fillOf, fillTone, linked, nines, textsOf } from "./model.js";
import { movement, volumes } from "./repairs.js";

/** @import { Page } from "../lib/router.js" */
/** @import { ChartOptions } from "./chart.js" */
/** @import { Space, Status, Stranded } from "./model.js" */

/**
 * @typedef {object} Sample
 * @property {number} time_ms
 * @property {number} bytes_in
 * @property {number} bytes_out
 * @property {number} requests
 * @property {number} errors
 * @property {number} silent
 * @property {Space | null} space
 */

/** @type {ChartOptions<Sample>[]} */
const CHARTS = [
  {
    title: "Throughput",
    series: [
      ["Read", (sample) => sample.bytes_out],
      ["Written", (sample) => sample.bytes_in],
    ],
    format: rate,
    base: 1024,
  },
  {
    title: "Requests",
    series: [
      ["All", (sample) => sample.requests],
      ["Server errors", (sample) => sample.errors],
    ],
    format: (value) => `${count(Number(value.toFixed(value < 10 ? 1 : 0)))}/s`,
    base: 1000,
  },
  {
    title: "Capacity",
    series: [
      ["Used", (sample) => sample.space?.used ?? null],
      ["Free", (sample) => sample.space?.free ?? null],
    ],
    format: bytes,
    base: 1024,
  },
];

/** @param {Page} page */
export function render(page) {
  const top = h("div", { class: "page" }, pageHeader("Overview"), loading());
  const work = h("div", { class: "page" });
  const incomplete = h("div", { class: "slot" });
  const charts = CHARTS.map(chart);
  const grid = h("div", { class: "charts" }, charts.map(({ element }) => element), work);
  page.root.append(top, incomplete, grid);

  poll(page, async () => {
    /** @type {Status} */
    const status = await get("/status", page.signal);
    const advice = status.class_suggestions?.map(suggestionCard);
    patch(top, header(status), findings(status), status.metadata && statistics(status), advice);
    if (!status.metadata) return patch(work);
    const moves = await get("/moves", page.signal);
    const actions = h("a", { href: href(["jobs"]) }, "Details");
    patch(work, card({ title: "Volumes", actions }, volumes(status), movement(moves, status)));
  });
  poll(page, async () => {
    /** @type {{samples: Sample[]}} */
    const { samples } = await get("/traffic", page.signal);
    for (const { set } of charts) set(samples);
    const silent = samples.at(-1)?.silent ?? 0;
    const text = `The charts omit ${plural(silent, "gateway")} that did not respond.`;
    patch(incomplete, silent > 0 && banner("warn", text));
  });
}

/** @param {Status} status */
function header({ healthy, metadata, cluster, profile, classes, clients }) {
  const code = classes?.find((one) => one.default)?.profile ?? profile;
  const health = healthy ? badge("Healthy", "good") : badge("Unhealthy", "bad");
  const description = metadata && `Cluster ${cluster} · erasure code ${code}`;
  /** @param {string | undefined} share @param {string} name */
  const failing = (share, name) =>
    (share === "none" || share === "some") &&
    [" ", badge(`${share === "none" ? "All" : "Some"} ${name} fail`, "bad")];
  const service = [failing(clients?.reads, "reads"), failing(clients?.writes, "writes")];
  return pageHeader(["Overview ", health, service], description);
}

/** @param {Status} status */
function findings({ findings, stranded }) {
  const causes = findings.filter((finding) => !finding.cause);
  const [reasons, warnings] = [textsOf(causes, "failure"), textsOf(findings, "warning")];
  /** @param {string[]} texts */
  const list = (texts) =>
    h("ul", { class: "findings" }, texts.map((text) => h("li", null, linked(text))));
  const summary = h("summary", null, plural(warnings.length, "warning"));
  // A long list scrolls, and some browsers hide the scroll bar.
  const total = reasons.length > 3 && h("strong", null, plural(reasons.length, "problem"));
  return [
    reasons.length > 0 && h("div", { key: "reasons" }, banner("bad", total, list(reasons))),
    warnings.length > 0 &&
      h("div", { key: "warnings" }, banner("warn", h("details", null, summary, list(warnings)))),
    stranded && h("div", { key: "stranded" }, strandedBanner(stranded)),
  ];
}

/** @param {Stranded} stranded */
function strandedBanner({ bytes: size, enclosures, remedy }) {
  const noun = enclosures.length === 1 ? "enclosure" : "enclosures";
  const place = enclosures.length > 0 ? ` in ${noun} ${enclosures.join(", ")}` : "";
  const text = `${bytes(size)} of free space${place} cannot be written. `;
  return banner("info", h("strong", null, "Stranded: "), text, linked(`${remedy}.`));
}

/** @param {Status} status */
function forecast({ growth }) {
  if (!growth) return "";
  const days = growth.days_until_full;
  const known = growth.bytes_per_day === null ? "Too little history to forecast" : "Not growing";
  const outlook = days === null ? known : `Full in ${plural(days, "day")}`;
  const reason = growth.next_enclosure_bytes ? "" : ", because the others limit its use";
  return `. ${outlook}; one more enclosure adds ${bytes(growth.next_enclosure_bytes)}${reason}.`;
}

/** @param {Status} status */
function statistics(status) {
  const { space, drives, enclosures } = status;
  const fill = fillOf(space);
  const up = enclosures.filter(({ state }) => state === "up").length;
  return h(
    "div",
    { class: "statistics", key: "statistics" },
    statistic(
      "Free for objects",
      bytes(space?.usable),
      `${bytes(space?.used)} used with parity (${percent(fill)})${forecast(status)}`,
      progress(fill, "Fill of the cluster", fillTone(fill)),
    ),
    statistic(
      "Healthy drives",
      [count(drives.by_state.healthy ?? 0), h("span", null, ` of ${count(drives.total)}`)],
      h("a", { href: href(["chains"]) }, `${up} of ${plural(enclosures.length, "enclosure")} up`),
    ),
    toleranceStatistic(status),
    statistic("Durability", nines(status.durability), "Estimated for one year"),
  );
}

/** @param {Status} status */
function toleranceStatistic({ survives, tolerance, tolerance_left }) {
  const left = tolerance_left ?? tolerance;
  const replicas = `Metadata replica losses: ${left.f} of ${tolerance.f}`;
  if (!survives) {
    const drives = [left.m, h("span", null, ` of ${tolerance.m}`)];
    return statistic("Drive losses tolerated", drives, replicas);
  }
  const enclosures = h("span", null, ` or ${plural(survives.enclosures, "enclosure")}`);
  const cut = survives.chain_cut ? "Or any one cut chain" : "A cut chain is not tolerated";
  const note = [cut, h("br"), replicas];
  return statistic("May lose", [plural(survives.drives, "drive"), enclosures], note);
}
