// The progress of repairs and other shard moves, and the state of the volumes.

import { post, readOnly } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { bytes, capitalized, count, duration, percent, plural, rate } from "../lib/format.js";
import { badge, banner, button, card, progress, prose } from "../lib/ui.js";

/** @import { Moves, Status } from "./model.js" */

/** @type {Record<string, string>} */
const ACTIVITIES = { repair: "repairing", drain: "draining", spread: "spreading" };

/**
 * The progress of the moves, with the button that pauses them.
 * @param {Moves} moves
 * @param {Status} status
 * @param {() => Promise<void>} refresh
 */
export function movementCard(moves, status, refresh) {
  const toggle = () => post(moves.paused ? "/moves/resume" : "/moves/pause").then(refresh);
  const label = moves.paused ? "Resume moves" : "Pause moves";
  const actions = button(label, toggle, { small: true, disabled: readOnly() });
  return card({ title: "Data movement", actions }, movement(moves, status));
}

/**
 * @param {Moves} moves
 * @param {Status} status
 */
export function movement(moves, status) {
  const active = moves.backlog_bytes > 0 || moves.under_way.length > 0;
  const { unplaced, unreadable, waiting_for } = moves;
  return [
    active ? planProgress(moves) : idle(moves, status),
    moves.paused
      ? banner("warn", "Moves are paused. Repairs continue.")
      : waiting_for.length > 0 && h("small", null, prose(`Waiting for ${waiting_for.join(", ")}.`)),
    unplaced > 0 && banner("warn", `No drive has space for ${plural(unplaced, "shard")}.`),
    unreadable > 0 && banner("bad", `${plural(unreadable, "volume")} cannot be rebuilt.`),
  ];
}

/** @param {Moves} moves */
function planProgress(moves) {
  const share = moves.plan_bytes > 0 ? moves.moved_bytes / moves.plan_bytes : null;
  const kinds = new Set(moves.under_way.map(({ reason }) => ACTIVITIES[reason] ?? "rebalancing"));
  const figures = [`${bytes(moves.moved_bytes)} of ${bytes(moves.plan_bytes)}`];
  if (moves.rate > 0 && !moves.paused) {
    const minutes = Math.ceil(moves.backlog_bytes / moves.rate / 60);
    figures.push(rate(moves.rate), `about ${duration(Math.max(1, minutes) * 60)} left`);
  }
  return h(
    "div",
    { class: "meter" },
    h(
      "div",
      { class: "spread" },
      h("strong", null, capitalized([...kinds].sort().join(", ") || "planned")),
      share !== null && h("strong", null, percent(share)),
    ),
    progress(share, "Data movement"),
    h("small", null, figures.join(" · ")),
  );
}

/**
 * @param {Moves} moves
 * @param {Status} status
 */
function idle(moves, { missing }) {
  const totals = [bytes(moves.moved_bytes_total), bytes(moves.rebuilt_bytes_total)];
  const waiting =
    `Missing: ${plural(missing.shards, "shard")}. The cluster first waits for absent drives to ` +
    "return. To rebuild now, select the drive or enclosure on the chain map.";
  return h(
    "div",
    { class: "meter" },
    h("strong", null, "No data is moving"),
    missing.shards > 0 && h("p", null, waiting),
    h("small", null, `${totals[0]} moved and ${totals[1]} rebuilt since the cluster was created`),
  );
}

/**
 * The volumes by the redundancy that they have left.
 * @param {Status} status
 */
export function volumes({ volumes }) {
  const parts = /** @type {const} */ ([
    ["Whole", "good", volumes.whole],
    ["Degraded", "warn", volumes.degraded],
    ["No redundancy", "bad", volumes.at_risk],
    ["Unreadable", "bad", volumes.unreadable],
  ]);
  const segments = parts.map(
    ([, tone, size]) => size > 0 && h("div", { class: tone, style: { flex: `${size}` } }),
  );
  const lines = parts.map(([name, tone, size]) =>
    h("li", null, badge(name, size > 0 ? tone : "neutral"), h("strong", null, count(size))),
  );
  return [h("div", { class: "segments" }, segments), h("ul", { class: "tally inline" }, lines)];
}
