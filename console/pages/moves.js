// Migrates, recalls and pins a folder or the results of a search, after showing the bill.

import { get, post, readOnly, session } from "../lib/api.js";
import { formDialog } from "../lib/dialog.js";
import { h } from "../lib/dom.js";
import { toast } from "../lib/toast.js";
import { button } from "../lib/ui.js";
import { literal, notApplied } from "./common.js";
import { confirmDryRun } from "./dry-run.js";

/**
 * Every version below a prefix or, with `where`, the current ones that match that expression.
 * @typedef {{bucket: string, prefix: string, where?: string}} Selection
 */

/**
 * @param {Selection} selection
 * @param {string} noun Completes the labels.
 */
export function moveButtons(selection, noun) {
  const options = { small: true, disabled: readOnly() };
  const isFiltered = (selection.where ?? "TRUE") !== "TRUE";
  const unpinnable = readOnly() || (isFiltered && "A pin covers a prefix: pin single results");
  return session().admin_read && [
    button(`Migrate ${noun}`, () => migrate(selection), options),
    button(`Recall ${noun}`, () => move(selection, "Recall"), options),
    button(`Pin ${noun}`, () => pin(selection), { ...options, disabled: unpinnable }),
  ];
}

/** @param {Selection} selection */
function scope({ bucket, prefix }) {
  return h("strong", null, literal(`${bucket}/${prefix}`));
}

/** @param {Selection} selection */
async function migrate(selection) {
  /** @type {{name: string}[]} */
  const tiers = await get("/tiers");
  const options = tiers.map(({ name }) => name);
  if (options.length === 0) throw new Error("there is no tier: add one under Tiers and rules");
  if (options.length === 1) return move(selection, "Migrate", options[0]);
  return formDialog({
    title: "Migrate",
    fields: [{ name: "tier", label: "Move to", type: "select", options }],
    submit: "Dry run",
    onSubmit: async ({ tier }, { signal }) => {
      if (!(await move(selection, "Migrate", tier, signal))) throw notApplied();
    },
  });
}

/**
 * @param {Selection} selection
 * @param {"Migrate" | "Recall"} verb
 * @param {string} [tier]
 * @param {AbortSignal} [parent]
 */
async function move(selection, verb, tier, parent) {
  const request = { ...selection, action: verb.toLowerCase(), tier };
  const what = selection.where ? "every object that this search selects" : "every version";
  const applied = await confirmDryRun({
    change: [`${verb} ${what} in `, scope(selection), tier ? ` to ${tier}.` : " from its tier."],
    job: await post("/tier-moves", { ...request, dry_run: true }),
    needsBill: true,
    submit: verb,
    apply: () => post("/tier-moves", request),
    parent,
  });
  if (applied) toast("Started the job. Jobs and repairs shows its progress.");
  return applied;
}

/** @param {Selection} selection */
export async function pin({ bucket, prefix }) {
  const change = { pin: { bucket, prefix } };
  const { job, warnings } = await post("/tiering/rules", { change, dry_run: true });
  const effect = " on the drives, also future ones, and recall those that have migrated.";
  const applied = await confirmDryRun({
    change: ["Keep all objects that begin with ", scope(change.pin), effect],
    job,
    warnings,
    needsBill: true,
    submit: "Pin",
    apply: () => post("/tiering/rules", { change, start_job: true }),
  });
  if (applied) toast("Pinned. Tiers and rules lists the pins, and removes them.");
}
