// Shows the plan of a change before the user confirms it.

import { post, readOnly } from "../lib/api.js";
import { formDialog } from "../lib/dialog.js";
import { h } from "../lib/dom.js";
import { NONE, bytes, capitalized, count, duration, percent, plural } from "../lib/format.js";
import { banner } from "../lib/ui.js";
import { losses, nines } from "./model.js";

/** @import { Work } from "../lib/dialog.js" */
/** @import { Durability, Survival } from "./model.js" */

/**
 * @typedef {object} Side
 * @property {number} [usable]
 * @property {number} [stranded]
 * @property {Survival | null} [survives]
 * @property {number} drive_violations
 * @property {number} enclosure_violations
 * @property {number} chain_violations
 * @property {number} one_enclosure_loses
 * @property {number} fullest
 * @property {number} emptiest
 * @property {Durability} durability
 */

/**
 * @typedef {object} Plan
 * @property {number} moves
 * @property {number} bytes
 * @property {number} rebuilt_bytes
 * @property {number | null} seconds
 * @property {number} unplaced
 * @property {number} unreadable
 * @property {number} overflow_bytes
 * @property {string[]} refusals
 * @property {Side} before
 * @property {Side} after
 */

/** @type {[string, (side: Side) => string][]} */
const COMPARISONS = [
  ["Usable space", (side) => bytes(side.usable)],
  ["May lose", (side) => (side.survives ? losses(side.survives) : NONE)],
  ["Stranded raw space", (side) => bytes(side.stranded)],
  ["Fullest drive", (side) => percent(side.fullest / 1e6)],
  ["Emptiest drive", (side) => percent(side.emptiest / 1e6)],
  ["Durability", (side) => nines(side.durability)],
  ["Volumes with several shards on one drive", (side) => count(side.drive_violations)],
  ["Volumes with several shards in one enclosure", (side) => count(side.enclosure_violations)],
  ["Volumes with too many shards in one chain", (side) => count(side.chain_violations)],
  ["Volumes unreadable after one enclosure loss", (side) => count(side.one_enclosure_loses)],
];

/**
 * Requests a plan, shows it, and runs `apply` if the user confirms.
 * @param {object} change
 * @param {"add" | "drain" | "fail"} change.kind
 * @param {object} change.request The body of `POST /plan/KIND`.
 * @param {string} change.title
 * @param {string} change.effect Describes what confirming does.
 * @param {string} change.submit
 * @param {(work: Work) => Promise<unknown>} change.apply
 * @param {AbortSignal} signal That of the page, or of the dialog that asks for the plan.
 * @returns {Promise<boolean>} Whether the change was applied.
 */
export async function confirmPlan({ kind, request, title, effect, submit, apply }, signal) {
  /** @type {{plan: Plan}} */
  const { plan } = await post(`/plan/${kind}`, request, signal);
  const forbidden = readOnly();
  return formDialog({
    title,
    wide: true,
    intro: [
      h("p", { class: "muted" }, effect),
      problems(plan),
      comparison(plan),
      figures(plan),
      forbidden && banner("info", "Applying this plan requires the admin:Write permission."),
    ],
    fields: [],
    submit,
    danger: kind === "fail",
    disabled: forbidden || (plan.refusals.length > 0 && "The cluster refuses this change"),
    parent: signal,
    onSubmit: (_, work) => apply(work),
  });
}

/** @param {Plan} plan */
function problems({ refusals, unreadable, unplaced, overflow_bytes }) {
  return [
    ...refusals.map((reason) => banner("bad", h("strong", null, "Refused: "), capitalized(reason))),
    unreadable > 0 && banner("bad", `${plural(unreadable, "volume")} would be unreadable.`),
    unplaced > 0 && banner("warn", `${plural(unplaced, "shard")} would fit on no drive.`),
    overflow_bytes > 0 && banner("warn", `${bytes(overflow_bytes)} would exceed the fill limit.`),
  ];
}

/** @param {Plan} plan */
function figures(plan) {
  const unknown = plan.seconds === null && plan.bytes > 0;
  const entries = [
    ["Data to move", bytes(plan.bytes)],
    ["Of which rebuilt", bytes(plan.rebuilt_bytes)],
    ["Shard moves", count(plan.moves)],
    ["Estimated time", unknown ? "Unknown" : duration(plan.seconds ?? 0)],
  ];
  const figure = entries.map(([name, value]) =>
    h("div", null, h("dt", null, name), h("dd", null, value)),
  );
  return h("dl", { class: "figures" }, figure);
}

/** @param {Plan} plan */
function comparison({ before, after }) {
  const rows = COMPARISONS.map(([name, show]) => {
    const [old, next] = [show(before), show(after)];
    if (old === NONE && next === NONE) return null;
    return h(
      "tr",
      null,
      h("th", { scope: "row" }, name),
      h("td", { class: "numeric" }, old),
      h("td", { class: "numeric" }, old === next ? next : h("strong", null, next)),
    );
  });
  const headings = ["Before", "After"].map((text) => h("th", { class: "numeric" }, text));
  const head = h("thead", null, h("tr", null, h("th", null, "Effect"), headings));
  return h("table", { class: "comparison", "aria-label": "Plan" }, head, h("tbody", null, rows));
}
