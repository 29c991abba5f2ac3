// The busiest users, buckets and prefixes, and the latest requests, of all gateways.

import { post } from "../lib/api.js";
import { h, patch } from "../lib/dom.js";
import { time } from "../lib/format.js";
import { poll } from "../lib/poll.js";
import { href } from "../lib/router.js";
import { badge, button, card, pageHeader } from "../lib/ui.js";
import { rankingTable, requestTable, totals } from "./activity-tables.js";
import { select, silence } from "./common.js";
import { hasStatus } from "./s3.js";

/** @import { Page } from "../lib/router.js" */
/** @import { Ranking, Recent } from "./activity-tables.js" */

/**
 * The choices of the user. The address of the page holds them, so that it can be shared.
 * @typedef {Record<"by" | "window" | "bucket" | "user" | "errors", string>} View
 */
/** @typedef {(change: Partial<View>) => void} Choose */

/** The first option of each list is the default. @type {[string, string][]} */
const ORDERS = [["", "Bytes"], ["requests", "Requests"], ["latency", "Latency"]];
/** @type {[string, string][]} */
const WINDOWS = [["", "1 minute"], ["10", "10 seconds"], ["300", "5 minutes"]];

const RANKED_MAX = 10;
const REQUESTS_MAX = 200;

/** @param {Page} page */
export function render(page) {
  const view = viewOf(page.query);
  const [state, pagePause, listPause] = [h("span"), h("span"), h("span")];
  const [warning, summary] = [h("div", { class: "slot" }), h("div", { class: "slot" })];
  const users = rankingTable("user");
  const buckets = rankingTable("bucket");
  const prefixes = rankingTable("prefix");
  const requests = requestTable();
  /** @type {Set<string>} */
  const denied = new Set();
  let shownAt = 0;

  const live = pausablePoll(page, async () => {
    const wanted = { ...view };
    const found = await load(wanted, denied, page.signal);
    return () => {
      shownAt = Date.now();
      const total = found.users ?? found.buckets;
      const silent = Object.values(found).flatMap((answer) => answer?.silent ?? []);
      patch(warning, silence(silent, "gateway", "gateways"));
      patch(summary, total && totals(total));
      users.set(found.users, wanted.by);
      buckets.set(found.buckets, wanted.by);
      prefixes.set(found.prefixes, wanted.by);
      requests.set(found.requests, Boolean(wanted.bucket || wanted.user || wanted.errors));
      drawState();
    };
  });

  /** @type {Choose} */
  function choose(change) {
    Object.assign(view, change);
    history.replaceState(null, "", href(["activity"], view));
    live.reload();
  }

  function drawState() {
    const paused = live.isPaused();
    const toggle = () => {
      live.pause(!paused);
      drawState();
    };
    patch(state, paused && badge(shownAt ? `Paused at ${time(shownAt)}` : "Paused", "warn"));
    const label = paused ? "Resume" : "Pause";
    patch(pagePause, button(label, toggle));
    // The list is usually far below the heading.
    patch(listPause, button(label, toggle, { name: `${label} updates` }));
  }

  drawState();
  page.root.classList.add("activity");
  page.root.append(
    pageHeader(
      ["Activity ", state],
      "The S3 requests of all gateways.",
      nameFilter("Bucket", view.bucket, (bucket) => choose({ bucket })),
      select("Rank by", ORDERS, view.by, (by) => choose({ by })),
      select("Window", WINDOWS, view.window, (window) => choose({ window })),
      pagePause,
    ),
    warning,
    summary,
    h("div", { class: "columns" }, users.element, buckets.element),
    prefixes.element,
    card(
      { title: "Recent requests", actions: [requestFilters(view, choose), listPause], flush: true },
      requests.element,
    ),
  );
}

/**
 * @param {URLSearchParams} query
 * @returns {View}
 */
function viewOf(query) {
  /** @type {(name: string, options: [string, string][]) => string} */
  const oneOf = (name, options) => options.find(([value]) => value === query.get(name))?.[0] ?? "";
  return {
    by: oneOf("by", ORDERS),
    window: oneOf("window", WINDOWS),
    bucket: query.get("bucket") ?? "",
    user: query.get("user") ?? "",
    errors: query.get("errors") ?? "",
  };
}

/**
 * Fetches each part of the page. A part that the user may not see is `null`.
 * @param {View} view
 * @param {Set<string>} denied The routes that refused. Asking again would only fill the audit log.
 * @param {AbortSignal} signal
 */
async function load(view, denied, signal) {
  /** @type {(route: string, body: object) => Promise<any>} */
  const ask = async (route, body) => {
    if (denied.has(route)) return null;
    return post(route, { ...body, bucket: view.bucket || undefined }, signal).catch((error) => {
      if (!hasStatus(error, 403)) throw error;
      denied.add(route);
      return null;
    });
  };
  const window_seconds = Number(view.window || 60);
  const ranking = { by: view.by || "bytes", limit: RANKED_MAX, window_seconds };
  const recent = { limit: REQUESTS_MAX, errors_only: !!view.errors, user: view.user || undefined };
  /** @type {[Ranking | null, Ranking | null, Ranking | null, Recent | null]} */
  const [users, buckets, prefixes, requests] = await Promise.all([
    ask("/top/users", ranking),
    ask("/top/buckets", ranking),
    ask("/activity/prefixes", ranking),
    ask("/activity/requests", recent),
  ]);
  return { users, buckets, prefixes, requests };
}

/**
 * Polls until it is paused. While it is paused, only `reload` changes the page.
 * @param {Page} page
 * @param {() => Promise<() => void>} fetchData Returns the function that draws the data.
 */
function pausablePoll(page, fetchData) {
  let [paused, requested] = [false, true];
  let wake = () => {};
  const refresh = poll(page, async () => {
    while (paused && !requested) await new Promise((resolve) => (wake = () => resolve(null)));
    const wasRequested = requested;
    requested = false;
    const draw = await fetchData();
    if (!paused || wasRequested) draw();
  });
  const reload = () => {
    requested = true;
    wake();
    refresh();
  };
  return {
    reload,
    isPaused: () => paused,
    /** @param {boolean} on */
    pause(on) {
      paused = on;
      if (!on) reload();
    },
  };
}

/**
 * @param {View} view
 * @param {Choose} choose
 */
function requestFilters(view, choose) {
  /** @param {{currentTarget: HTMLInputElement}} event */
  const onchange = (event) => choose({ errors: event.currentTarget.checked ? "1" : "" });
  const box = h("input", { type: "checkbox", checked: Boolean(view.errors), onchange });
  return [
    nameFilter("User", view.user, (user) => choose({ user })),
    h("label", { class: "choice" }, box, "Errors only"),
  ];
}

/**
 * A box for a whole name. It applies on Enter, on losing the focus, and when it is emptied.
 * @param {string} label
 * @param {string} value
 * @param {(name: string) => void} apply
 */
function nameFilter(label, value, apply) {
  /** @param {Event & {currentTarget: HTMLInputElement}} event */
  const onchange = ({ type, currentTarget }) => {
    const name = currentTarget.value.trim();
    if (name !== value && (type === "change" || name === "")) apply((value = name));
  };
  const attributes = { type: "search", placeholder: "All", spellcheck: "false", value };
  const box = h("input", { ...attributes, onchange, oninput: onchange });
  return h("label", { class: "choice" }, label, box);
}
