// Tiering rules, pins and watermarks. Every change that can move data is preceded by a dry run.

import { get, post, readOnly } from "../lib/api.js";
import { confirmDialog, formDialog } from "../lib/dialog.js";
import { h } from "../lib/dom.js";
import {
  bytes,
  duration,
  parseBytes,
  parseDuration,
  starWarning,
  typedPrefix,
} from "../lib/format.js";
import { table } from "../lib/table.js";
import { toast } from "../lib/toast.js";
import { badge, banner, button, card, empty, facts } from "../lib/ui.js";
import { ruleTargets } from "./classes.js";
import { literal, notApplied, rowButton } from "./common.js";
import { confirmDryRun } from "./dry-run.js";

/** @import { Field } from "../lib/form.js" */

/** @typedef {{bucket: string, prefix: string}} Scope */

/**
 * @typedef {object} Rule
 * @property {string} bucket
 * @property {string} prefix
 * @property {string[]} copies
 * @property {string | null} to
 * @property {number | null} after_seconds
 * @property {number | null} idle_seconds
 * @property {number} min_size
 * @property {boolean} spill
 * @property {boolean} recall_on_read
 */

/**
 * @typedef {object} Watermarks
 * @property {number | null} high
 * @property {number | null} low
 * @property {string | null} to
 * @property {number | null} fill_percent
 * @property {string} state
 * @property {string[]} warnings
 */

/** @typedef {{tiers: () => string[], refresh: () => Promise<void>}} Context */

const DAY = 86400;
const PIN = "stay on the drives";
const RULES = "/tiering/rules";
const WATERMARKS = "/tiering/watermarks";

/** @param {Rule} rule */
export function describeRule(rule) {
  const conditions = [
    rule.after_seconds !== null && `${duration(rule.after_seconds)} after the write`,
    rule.idle_seconds !== null && `after ${duration(rule.idle_seconds)} without access`,
  ].filter(Boolean);
  const target = rule.to ? ` to ${rule.to}` : "";
  const clauses = [
    rule.copies.length > 0 && `keep copies in ${rule.copies.join(", ")}`,
    conditions.length > 0 && `migrate${target} ${conditions.join(" and ")}`,
    rule.spill && `spill${target} when the drives fill`,
    rule.min_size > 0 && `leave objects below ${bytes(rule.min_size)} where they are`,
    rule.recall_on_read && "recall on read",
  ];
  return clauses.filter(Boolean).join("; ") || "no action";
}

/** @param {Scope} scope */
function scopeName({ bucket, prefix }) {
  return `${bucket}/${prefix}`;
}

/**
 * A panel with the rules and pins of all buckets.
 * @param {Context} context
 */
export function rulesCard(context) {
  /** @param {Scope | Rule} row */
  const buttons = (row) => [
    "copies" in row && rowButton("Edit", scopeName(row), readOnly(), () => editRule(context, row)),
    rowButton("Remove", scopeName(row), readOnly(), () => remove(context, row)),
  ];
  const list = table({
    label: "Rules",
    key: (/** @type {Scope | Rule} */ row) => `${"copies" in row} ${scopeName(row)}`,
    filter: scopeName,
    empty: () => empty("No rules", "Objects stay on the drives until a rule moves them."),
    columns: [
      { label: "Prefix", sort: scopeName, cell: (row) => literal(scopeName(row)) },
      { label: "Kind", cell: (row) => ("copies" in row ? badge("Rule", "info") : badge("Pin")) },
      { label: "Effect", cell: (row) => ("copies" in row ? describeRule(row) : PIN) },
      { label: "", cell: buttons },
    ],
  });
  const options = { small: true, disabled: readOnly() };
  const actions = [
    button("Add pin", () => addPin(context), options),
    button("Add rule", () => editRule(context), options),
  ];
  return { element: card({ title: "Rules and pins", actions, flush: true }, list.element), list };
}

/**
 * @param {Scope} [fixed] The scope of an existing rule.
 * @returns {Promise<Field[]>}
 */
async function scopeFields(fixed) {
  if (fixed) return [];
  const options = await get("/buckets");
  return [
    { name: "bucket", label: "Bucket", type: "select", options, required: true },
    { name: "prefix", label: "Prefix", placeholder: "The whole bucket", warning: starWarning },
  ];
}

/**
 * @param {string[]} names
 * @param {string} automatic The label of the choice that names none of them.
 * @param {string | null} [value]
 * @returns {Field}
 */
function targetField(names, automatic, value) {
  /** @type {Field["options"]} */
  const options = [["", automatic], ...names];
  return { name: "to", label: "Move to", type: "select", options, value: value ?? "" };
}

/**
 * @param {Context} context
 * @param {Rule} [rule]
 */
async function editRule(context, rule) {
  /** @type {(name: string, label: string, seconds?: number | null) => Field} */
  const days = (name, label, seconds) => ({
    name,
    label,
    value: typeof seconds === "number" ? seconds / DAY : "",
    hint: "Or a duration, such as 12h or 6 months.",
  });
  const places = ["local", ...context.tiers()].join(", ");
  const targets = [...context.tiers(), ...(await ruleTargets())];
  const title = rule ? `Edit the rule for ${scopeName(rule)}` : "Add a rule";
  return formDialog({
    title,
    wide: true,
    intro: h("p", { class: "muted paired" }, "Only the rule with the longest prefix applies."),
    fields: [
      ...(await scopeFields(rule)),
      days("after", "Migrate after (days)", rule?.after_seconds),
      days("idle", "Migrate when idle for (days)", rule?.idle_seconds),
      targetField(targets, "The first copy, or the only tier", rule?.to),
      { name: "size", label: "Minimum size", value: rule?.min_size || "", placeholder: "None" },
      { name: "spill", label: "Spill when the drives fill", type: "checkbox", value: rule?.spill },
      { name: "recall", label: "Recall on read", type: "checkbox", value: rule?.recall_on_read },
      {
        name: "copies",
        label: "Required copies",
        value: rule?.copies.join(", "),
        hint: `Any of ${places}, separated by commas.`,
      },
    ],
    submit: "Dry run",
    onSubmit: (values, { signal }) => {
      const scope = rule ? { bucket: rule.bucket, prefix: typedPrefix(rule.prefix) } : values;
      const set = parseRule(scope, values);
      const text = `: ${describeRule(set)}. This replaces any rule for exactly this prefix.`;
      return previewChange(context, { set }, set, text, signal);
    },
  });
}

/**
 * @param {Partial<Scope>} scope
 * @param {Record<string, string>} values
 * @returns {Rule}
 */
function parseRule({ bucket = "", prefix = "" }, values) {
  const { copies = "", to, after, idle, size, spill, recall } = values;
  const minimum = parseBytes(size || "0");
  if (minimum === null) throw new Error("the minimum size is not valid: write it like 1 MiB");
  const seconds = (text = "") => {
    if (!text.trim()) return null;
    const time = Number(text) >= 0 ? Math.round(Number(text) * DAY) : parseDuration(text);
    if (Number.isSafeInteger(time)) return time;
    throw new Error(`"${text}" is not a duration: write it like 30, 12h or 6 months`);
  };
  return {
    bucket,
    prefix,
    copies: copies.split(/[\s,]+/).filter(Boolean),
    to: to || null,
    after_seconds: seconds(after),
    idle_seconds: seconds(idle),
    min_size: minimum,
    spill: Boolean(spill),
    recall_on_read: Boolean(recall),
  };
}

/** @param {Context} context */
async function addPin(context) {
  return formDialog({
    title: "Add a pin",
    intro: "A pin keeps objects on the drives, and recalls those that have migrated.",
    fields: await scopeFields(),
    submit: "Dry run",
    onSubmit: ({ bucket = "", prefix = "" }, { signal }) => {
      const pin = { bucket, prefix };
      return previewChange(context, { pin }, pin, `: ${PIN}.`, signal);
    },
  });
}

/**
 * @param {Context} context
 * @param {{set: Rule} | {pin: Scope}} change
 * @param {Scope} scope
 * @param {string} effect
 * @param {AbortSignal} parent
 */
async function previewChange(context, change, scope, effect, parent) {
  const { job, warnings } = await post(RULES, { change, dry_run: true });
  const text = [h("strong", null, literal(scopeName(scope))), effect];
  const apply = () => post(RULES, { change });
  if (!(await confirmDryRun({ change: text, job, warnings, apply, parent }))) throw notApplied();
  toast("Saved. Data moves in the background.");
  await context.refresh();
}

/**
 * @param {Context} context
 * @param {Scope | Rule} row
 */
function remove(context, row) {
  const { bucket, prefix } = row;
  const isRule = "copies" in row;
  const change = { [isRule ? "remove" : "unpin"]: { bucket, prefix: typedPrefix(prefix) } };
  return confirmDialog({
    title: `Remove the ${isRule ? "rule" : "pin"} for ${scopeName(row)}?`,
    body: isRule
      ? "Existing copies stay. A rule with a shorter prefix, if there is one, applies instead."
      : "Rules and watermarks may then move these objects off the drives.",
    submit: "Remove",
    danger: true,
    action: () => post(RULES, { change }).then(context.refresh),
  });
}

/**
 * @param {Context} context
 * @param {Watermarks} marks
 */
export function watermarksCard(context, marks) {
  const { high, low, to, fill_percent: fill, state } = marks;
  const options = { small: true, disabled: readOnly() };
  const turnOff = () =>
    confirmDialog({
      title: "Turn the watermarks off?",
      body: "Data no longer spills to a tier, and writes fail when the drives are full.",
      submit: "Turn off",
      danger: true,
      action: () => post(`${WATERMARKS}/remove`).then(context.refresh),
    });
  const actions = [
    high !== null && button("Turn off", turnOff, options),
    button("Set watermarks", () => editWatermarks(context, marks), options),
  ];
  return card(
    { title: "Watermarks", actions },
    marks.warnings.map((text) => banner("warn", text)),
    facts([
      ["State", badge(state, state === "blocked" ? "bad" : state === "off" ? "neutral" : "good")],
      fill !== null && ["Fill level", `${fill.toFixed(1)}%`],
      high !== null && ["Spilling", `From ${high}% down to ${low}%`],
      high !== null && ["Destination", to ?? "Only by rules that spill"],
    ]),
  );
}

/**
 * @param {Context} context
 * @param {Watermarks} marks
 */
function editWatermarks(context, marks) {
  /** @type {Partial<Field>} */
  const share = { type: "number", required: true, attributes: { min: 1, max: 99 } };
  return formDialog({
    title: "Set the watermarks",
    intro: "At the high watermark, the coldest data moves to a tier until the low one is reached.",
    fields: [
      { ...share, name: "high", label: "High watermark (%)", value: marks.high ?? 80 },
      { ...share, name: "low", label: "Low watermark (%)", value: marks.low ?? 70 },
      targetField(context.tiers(), "Only by rules that spill", marks.to),
    ],
    submit: "Dry run",
    onSubmit: async ({ high, low, to }, { signal }) => {
      const wanted = { high: Number(high), low: Number(low), to: to || null };
      const job = await post(`${WATERMARKS}/preview`, wanted);
      const change = `Spill from ${high}% down to ${low}%.`;
      const apply = () => post(WATERMARKS, wanted);
      if (!(await confirmDryRun({ change, job, apply, parent: signal }))) throw notApplied();
      await context.refresh();
    },
  });
}
