// Changes the storage class of a bucket, after an estimate of the conversion.

import { path, post } from "../lib/api.js";
import { confirmDialog, formDialog } from "../lib/dialog.js";
import { h, patch } from "../lib/dom.js";
import { bytes, capitalized, plural } from "../lib/format.js";
import { banner, errorBanner, facts, progress } from "../lib/ui.js";
import { STANDARD, listClasses } from "./classes.js";
import { notApplied } from "./common.js";

/** @typedef {{class: string, all: boolean}} Change */

/**
 * @typedef {object} Estimate
 * @property {number} objects
 * @property {number} bytes
 * @property {number} rewrite_bytes
 * @property {number} kept_objects
 * @property {number} raw_bytes_before
 * @property {number} raw_bytes_after
 * @property {number} needed_bytes
 * @property {number} available_bytes
 * @property {string | null} warning Set if the new class gives less protection.
 * @property {string | null} refusal
 * @property {unknown} next `null` when the estimate is complete.
 */

/**
 * @param {string} bucket
 * @param {string} current The bucket's class.
 * @returns {Promise<string | null>} The id of the job, if a conversion was started.
 */
export async function changeClass(bucket, current) {
  const classes = await listClasses();
  const fallback = classes.find((one) => one.default);
  /** @type {[string, string][]} */
  const options = classes.map((one) => {
    // The default class stores the objects that name STANDARD.
    const { profile, pool } = one.name === STANDARD ? (fallback ?? one) : one;
    return [one.name, `${one.name} (${profile}${pool === null ? "" : ` on ${pool}`})`];
  });
  /** @type {string | null} */
  let job = null;
  await formDialog({
    title: `Change the class of ${bucket}`,
    intro: "New objects go to the class at once, and a job converts the existing ones.",
    fields: [
      { name: "name", label: "Class", type: "select", options, value: current },
      {
        name: "all",
        label: "Include objects whose class a request or a rule chose",
        type: "checkbox",
      },
    ],
    submit: "Dry run",
    onSubmit: async ({ name = "", all }, { signal }) => {
      const change = { class: name, all: Boolean(all) };
      const start = async () => (job = (await post(path`/buckets/${bucket}`, change)).conversion);
      if (!(await confirmEstimate(bucket, change, start, signal))) throw notApplied();
    },
  });
  return job;
}

/**
 * Shows the estimate while it grows. The conversion can start only once it is complete, because
 * the cluster checks the free space against the first part of a large bucket only.
 * @param {string} bucket
 * @param {Change} change
 * @param {() => Promise<unknown>} start
 * @param {AbortSignal} parent
 */
function confirmEstimate(bucket, change, start, parent) {
  const result = h("div", { class: "stack" }, progress(null, "Dry run"));
  let obstacle = "the dry run is still counting: wait until it is complete";
  /** @param {AbortSignal} signal */
  const run = async (signal) => {
    const route = path`/buckets/${bucket}/estimate`;
    /** @type {Estimate | null} */
    let previous = null;
    do {
      /** @type {Estimate} */
      const estimate = await post(route, { ...change, previous }, signal);
      patch(result, report(estimate));
      previous = estimate;
    } while (previous.next !== null);
    obstacle = previous.refusal === null ? "" : "the class lacks the space for this conversion";
  };
  /** @param {unknown} error */
  const fail = (error) => {
    obstacle = "the dry run failed: cancel, and try again";
    patch(result, errorBanner(error));
  };
  const text = `Convert ${bucket} to the class ${change.class}. ETags and version ids stay.`;
  return confirmDialog({
    title: "Dry run",
    body: [h("p", null, text), result],
    submit: "Convert",
    parent,
    onOpen: (signal) => run(signal).catch(fail),
    action: () => (obstacle ? Promise.reject(new Error(obstacle)) : start()),
  });
}

/** @param {Estimate} estimate */
function report(estimate) {
  const { raw_bytes_before: before, raw_bytes_after: after, kept_objects: kept } = estimate;
  const { needed_bytes: needed, available_bytes: available, warning, refusal, next } = estimate;
  const complete = banner("info", "The dry run is complete. Nothing has changed yet.");
  return [
    warning && banner("warn", h("strong", null, "Less protection. "), `${capitalized(warning)}.`),
    facts([
      ["To convert", `${plural(estimate.objects, "object")}, ${bytes(estimate.bytes)}`],
      ["To rewrite", bytes(estimate.rewrite_bytes)],
      ["Raw space", `${bytes(before)} now, ${bytes(after)} afterwards`],
      [after > before ? "Space lost" : "Space gained", bytes(Math.abs(before - after))],
      ["Free space", `${bytes(needed)} needed, ${bytes(available)} available`],
      kept > 0 && ["Left alone", `${plural(kept, "object")} whose class was chosen`],
    ]),
    next !== null ? progress(null, "Dry run") : refusal === null ? complete : errorBanner(refusal),
  ];
}
