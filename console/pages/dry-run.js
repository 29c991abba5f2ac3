// Shows the result of a dry run before a change is applied.

import { get, path, post } from "../lib/api.js";
import { confirmDialog } from "../lib/dialog.js";
import { h, patch } from "../lib/dom.js";
import { bytes, count, plural } from "../lib/format.js";
import { poll } from "../lib/poll.js";
import { banner, facts, progress, warningBanners } from "../lib/ui.js";
import { literal } from "./common.js";

/** @import { Child } from "../lib/dom.js" */

/**
 * @typedef {object} Job
 * @property {string} id
 * @property {string} state
 * @property {number} scanned
 * @property {number | null} total
 * @property {number} objects
 * @property {number} bytes
 * @property {string[]} notes
 * @property {string[]} [warnings]
 * @property {string | null} error
 * @property {Bill | null} [bill]
 */

/**
 * @typedef {object} Bill
 * @property {number} write_requests
 * @property {number} read_requests
 * @property {number} restore_requests
 * @property {number} upload_bytes
 * @property {number} download_bytes
 * @property {number} minimum_days
 * @property {{once_micros: number, monthly_micros: number, minimum_micros: number} | null} cost
 */

/**
 * Follows a dry run in a dialog. Closing the dialog cancels the job if it is still counting.
 * @param {object} options
 * @param {Child} options.change Describes the change.
 * @param {Job} options.job
 * @param {string[]} [options.warnings]
 * @param {(job: Job) => [string, string][]} [options.totals] Labels what the job has counted.
 * @param {boolean} [options.needsBill] Allows the change only once the dry run is complete.
 * @param {string} [options.submit] The label of the confirming button.
 * @param {() => Promise<unknown>} options.apply
 * @param {AbortSignal} [options.parent] The signal of the work that started the job.
 * @returns {Promise<boolean>} Whether the change was applied.
 */
export async function confirmDryRun({
  change,
  job,
  warnings = [],
  totals = transfers,
  needsBill = false,
  submit = "Apply",
  apply,
  parent,
}) {
  const [notices, result] = [h("div", { class: "slot" }), h("div", { class: "stack" })];
  const isCounting = () => ["running", "paused"].includes(job.state);
  const draw = () => {
    const isDone = job.state === "done";
    const bill = isDone && (job.bill || needsBill) ? charges(job.bill) : [];
    patch(result, report(job, isCounting(), [...totals(job), ...bill]));
    const confirm = result.closest("form")?.querySelector("button.primary");
    confirm?.toggleAttribute("disabled", needsBill && !isDone);
  };
  /** @param {AbortSignal} signal */
  const load = async (signal) => {
    draw();
    if (isCounting()) job = await get(path`/jobs/${job.id}`, signal);
    draw();
  };
  let applied = Promise.resolve(false);
  try {
    await confirmDialog({
      title: "Dry run",
      body: [h("p", null, change), warningBanners(warnings), notices, result],
      submit,
      parent,
      onOpen: (signal) => poll({ notices, signal }, () => load(signal), 1),
      action: () => (applied = apply().then(() => true)),
    });
  } finally {
    // The job may have ended meanwhile, and it changes nothing if it runs on.
    if (isCounting()) post(path`/jobs/${job.id}/cancel`).catch(() => null);
  }
  // Closing the dialog does not withdraw a request that was sent, so its outcome decides.
  return applied;
}

/**
 * @param {Job} job
 * @returns {[string, string][]}
 */
function transfers(job) {
  return [["Would be copied or moved", `${plural(job.objects, "object")}, ${bytes(job.bytes)}`]];
}

/**
 * @param {Job["bill"]} bill
 * @returns {[string, string][]}
 */
function charges(bill) {
  if (!bill) return [["Cost", "No charges from a cloud tier are expected"]];
  const { cost, minimum_days: days } = bill;
  /** @param {number} micros */
  const money = (micros) => (micros / 1e6).toFixed(micros > 0 && micros < 1e6 ? 6 : 2);
  const requests = [
    plural(bill.write_requests, "write"),
    plural(bill.read_requests, "read"),
    plural(bill.restore_requests, "restore"),
  ];
  const sums = cost && `${money(cost.once_micros)} once, and ${money(cost.monthly_micros)} a month`;
  const least = cost ? `, which cost ${money(cost.minimum_micros)}` : "";
  /** @type {[string, string][]} */
  const rows = [
    ["Requests", requests.join(", ")],
    ["Transfer", `${bytes(bill.upload_bytes)} up, ${bytes(bill.download_bytes)} down`],
    ["Cost", sums ?? "Unknown until each tier has prices"],
  ];
  if (days > 0) rows.push(["Minimum storage", plural(days, "day") + least]);
  return rows;
}

/**
 * @param {Job} job
 * @param {boolean} counting
 * @param {[string, string][]} totals
 */
function report(job, counting, totals) {
  const finished = job.state === "done";
  return [
    warningBanners(job.warnings),
    facts([["Examined", plural(job.scanned, "version")], ...totals]),
    counting && progress(job.total ? job.scanned / job.total : null, "Dry run"),
    counting && h("p", { class: "muted" }, `Still counting; ${count(job.objects)} found so far.`),
    finished && banner("info", "The dry run is complete. Nothing has changed yet."),
    !counting && !finished && banner("bad", `The dry run is incomplete (${job.state}).`),
    job.error && banner("warn", job.error),
    job.notes.length > 0 && h("ul", null, job.notes.map((note) => h("li", null, literal(note)))),
  ];
}
