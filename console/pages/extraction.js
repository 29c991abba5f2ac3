// The extraction setting of a bucket, and the extracted fields of an object.

import { isActive, jobProgress } from "../cluster/jobs.js";
import { get, path, post, readOnly } from "../lib/api.js";
import { formDialog } from "../lib/dialog.js";
import { h, patch } from "../lib/dom.js";
import { message } from "../lib/format.js";
import { poll } from "../lib/poll.js";
import { button, card, facts, loading } from "../lib/ui.js";
import { literal } from "./common.js";
import { hasStatus } from "./s3.js";
import { changes } from "./tenants.js";

/** @import { Job } from "../cluster/jobs.js" */
/** @import { Child } from "../lib/dom.js" */
/** @import { Page } from "../lib/router.js" */
/** @import { Version } from "./object-actions.js" */

/**
 * @typedef {object} Setting
 * @property {boolean} extract
 * @property {boolean} extract_encrypted
 * @property {string | null} extraction The id of the backfill, while it is running or paused.
 * @property {string | null} field_removal Likewise, of the removal of encrypted objects' fields.
 */

const GROUPS = ["extraction", "file", "image", "exif", "video", "audio", "table", "external"];

/**
 * @param {Page} page
 * @param {string} bucket
 */
export function extractionCard(page, bucket) {
  const [actions, content] = [h("div", { class: "actions" }), h("div", { class: "stack" })];
  const load = async () => {
    /** @type {Setting} */
    const setting = await get(path`/buckets/${bucket}`, page.signal);
    const jobs = await Promise.all([
      jobFact("Backfill", setting.extraction, page.signal),
      jobFact("Field removal", setting.field_removal, page.signal),
    ]);
    const edit = () => change(bucket, setting).then(refresh);
    patch(actions, button("Change extraction", edit, { small: true, disabled: readOnly() }));
    const encrypted = setting.extract_encrypted ? "Included" : "Not extracted";
    patch(
      content,
      facts([
        ["Extraction", setting.extract ? "On" : "Off"],
        setting.extract && ["Encrypted objects", encrypted],
        ...jobs,
      ]),
    );
  };
  patch(content, loading());
  const refresh = poll(page, load);
  return card({ title: "Metadata extraction", actions }, content);
}

/**
 * The progress of a job, unless it has ended.
 * @param {string} label
 * @param {string | null} id
 * @param {AbortSignal} signal
 * @returns {Promise<[string, Child] | false>}
 */
async function jobFact(label, id, signal) {
  if (!id) return false;
  /** @type {Job} */
  const job = await get(path`/jobs/${id}`, signal);
  return isActive(job) && [label, jobProgress(job)];
}

/**
 * @param {string} bucket
 * @param {Setting} setting
 */
function change(bucket, setting) {
  return formDialog({
    title: `Metadata extraction of ${bucket}`,
    intro: "The enclosures read the headers of new and existing objects, for search.",
    fields: [
      { name: "on", label: "Extract metadata", type: "checkbox", value: setting.extract },
      {
        name: "all",
        label: "Also from encrypted objects",
        type: "checkbox",
        value: setting.extract_encrypted,
        hint: "Their fields are stored without encryption. SSE-C objects are never read.",
      },
    ],
    submit: "Save",
    onSubmit: ({ on, all }) => {
      const values = { extract: Boolean(on), extract_encrypted: Boolean(all) };
      return post(path`/buckets/${bucket}`, changes(values, setting));
    },
  });
}

/**
 * A panel with the extracted fields of an object. Search knows only current versions.
 * @param {Version} version
 * @param {AbortSignal} signal
 */
export function fieldsCard({ bucket, key, versionId }, signal) {
  const element = h("div", { class: "slot" });
  const load = async () => {
    if (versionId) return;
    const options = { title: "Extracted fields" };
    try {
      /** @type {{objects: Record<string, unknown>[]}} */
      const { objects } = await post("/search", { bucket, key }, signal);
      const rows = GROUPS.flatMap((group) => flatten(group, objects[0]?.[group]));
      patch(element, rows.length > 0 && card(options, facts(rows)));
    } catch (error) {
      // A user who may not list the bucket cannot search it.
      const failure = !hasStatus(error, 403) && h("p", { class: "muted" }, message(error));
      patch(element, failure && card(options, failure));
    }
  };
  return { element, load };
}

/**
 * The fields below `name`, by the names that expressions use.
 * @param {string} name
 * @param {unknown} value
 * @returns {[string, Node][]}
 */
function flatten(name, value) {
  if (value === undefined || value === null) return [];
  if (Array.isArray(value)) return [[name, literal(value.join(", "))]];
  if (typeof value !== "object") return [[name, literal(`${value}`)]];
  return Object.entries(value).flatMap(([part, inner]) => flatten(`${name}.${part}`, inner));
}
