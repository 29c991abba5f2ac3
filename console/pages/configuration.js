// Reads, shows and replaces the S3 configurations of a bucket, with the user's own permissions.

import { formDialog } from "../lib/dialog.js";
import { h, patch } from "../lib/dom.js";
import { message } from "../lib/format.js";
import { banner, button, card, loading } from "../lib/ui.js";
import { hasStatus, send, xml } from "./s3.js";

/** @import { Child } from "../lib/dom.js" */
/** @import { Field } from "../lib/form.js" */
/** @import { Denied } from "./common.js" */

/** @typedef {{bucket: string, signal: AbortSignal, denied: Denied}} Context */

/**
 * A configuration. If the bucket has none, `source` is empty.
 * @typedef {{source: string, root?: Element}} Stored
 */

/**
 * The form of a configuration.
 * @typedef {object} Editor
 * @property {Child} [intro]
 * @property {boolean} [wide]
 * @property {Field[]} fields
 * @property {(values: Record<string, string>) => string} build An empty text deletes it.
 * @property {(values: Record<string, string>) => Promise<boolean> | true} [confirm]
 */

/**
 * @typedef {object} Setting
 * @property {string} title
 * @property {string} subresource
 * @property {string} reads The action that reading needs.
 * @property {string} [writes]
 * @property {(stored: Stored) => Child} describe
 * @property {(stored: Stored) => Editor} [editor]
 */

/**
 * @param {string} bucket
 * @param {string} subresource
 * @param {AbortSignal} [signal]
 * @returns {Promise<Stored>}
 */
export async function read(bucket, subresource, signal) {
  const response = await send("GET", { bucket }, { query: { [subresource]: "" }, signal }).catch(
    (error) => (isAbsent(error) ? null : Promise.reject(error)),
  );
  if (!response) return { source: "" };
  const root = xml(response);
  if (!root && subresource !== "policy") {
    throw new Error("a browser cannot parse this configuration: use an S3 client");
  }
  return { source: response.responseText, root };
}

/** @param {unknown} error */
function isAbsent(error) {
  return hasStatus(error, 404) && /** @type {Error} */ (error).cause !== "NoSuchBucket";
}

/**
 * @param {string} bucket
 * @param {string} subresource
 * @param {string} body An empty text deletes the configuration.
 * @param {AbortSignal} signal
 */
export function write(bucket, subresource, body, signal) {
  return send(body ? "PUT" : "DELETE", { bucket }, { query: { [subresource]: "" }, body, signal });
}

/**
 * Stands in for a configuration that cannot be read.
 * @param {unknown} error
 * @param {string} action
 * @param {() => unknown} onclick Tries again.
 */
export function unreadable(error, action, onclick) {
  if (hasStatus(error, 403)) return banner("info", `Requires the ${action} permission.`);
  const retry = h("button", { type: "button", class: "link", onclick }, "Retry");
  return banner("warn", `${message(error).replace(/\.?$/, ".")} `, retry);
}

/**
 * A panel that shows a configuration. What cannot be read cannot be edited.
 * @param {Context} context
 * @param {Setting} setting
 */
export function settingCard({ bucket, signal, denied }, setting) {
  const { title, subresource, reads, writes, describe, editor } = setting;
  const [actions, content] = [h("div"), h("div", { class: "stack" }, loading())];
  const load = async () => {
    try {
      patch(content, describe(await read(bucket, subresource, signal)));
      if (!editor || !writes) return;
      const name = `Edit ${title.replace(/^./, (first) => first.toLowerCase())}`;
      const options = { small: true, name, disabled: denied(writes) };
      patch(actions, button("Edit", () => edit(bucket, setting, editor).then(load), options));
    } catch (error) {
      patch(content, unreadable(error, reads, load));
      patch(actions);
    }
  };
  load();
  return card({ title, actions }, content);
}

/**
 * @param {string} bucket
 * @param {Setting} setting
 * @param {(stored: Stored) => Editor} editor
 */
async function edit(bucket, { title, subresource }, editor) {
  let seen = await read(bucket, subresource);
  const { build, confirm, ...form } = editor(seen);
  return formDialog({
    ...form,
    title: `${title} of ${bucket}`,
    submit: "Save",
    onSubmit: async (values, { signal }) => {
      const body = build(values);
      if (confirm && !(await confirm(values))) return false;
      // S3 has no conditional write of a configuration.
      const before = seen;
      seen = await read(bucket, subresource, signal);
      if (seen.source !== before.source) {
        throw new Error("someone changed this setting meanwhile: save again to replace the change");
      }
      return write(bucket, subresource, body, signal);
    },
  });
}
