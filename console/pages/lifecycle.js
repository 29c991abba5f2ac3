// The lifecycle rules of a bucket. The console adds transitions, and keeps other rules as they are.

import { get, session } from "../lib/api.js";
import { confirmDialog, formDialog } from "../lib/dialog.js";
import { h, patch } from "../lib/dom.js";
import { capitalized, message, parsePrefix, plural, starWarning } from "../lib/format.js";
import { table } from "../lib/table.js";
import { badge, button, card, empty } from "../lib/ui.js";
import { ruleTargets } from "./classes.js";
import { inline, literal, rowButton } from "./common.js";
import { element, hasStatus, send, text } from "./s3.js";

/** @import { Field } from "../lib/form.js" */
/** @import { Page } from "../lib/router.js" */

/** @typedef {{id: string, node: Element, source: string}} Rule `source` is its XML as received. */

const SUBRESOURCE = { lifecycle: "" };

/** A setting of the whole configuration, which every write must repeat. */
const MINIMUM_SIZE = "x-amz-transition-default-minimum-object-size";

/** @type {Record<string, (action: Element) => string>} */
const ACTIONS = {
  Transition: (action) => `move to ${text(action, "StorageClass")} ${due(action)}`,
  NoncurrentVersionTransition: (action) =>
    `move older versions to ${text(action, "StorageClass")} ${due(action)}`,
  Expiration: (action) => (due(action) ? `expire ${due(action)}` : "remove expired delete markers"),
  NoncurrentVersionExpiration: (action) => `delete older versions ${due(action)}`,
  AbortIncompleteMultipartUpload: (action) => `abort uploads ${due(action)}`,
};

/**
 * A panel that lists the rules, adds transitions and removes rules.
 * @param {Page} page
 * @param {string} bucket
 * @param {string | false} disabled
 */
export function lifecycleCard({ signal }, bucket, disabled) {
  const actions = h("div");
  let failure = "";
  /** @param {Rule} rule */
  const removeButton = ({ id }) =>
    rowButton("Remove", `rule ${id}`, disabled, () => remove(bucket, id).then(load));
  const list = table({
    label: "Lifecycle rules",
    key: (/** @type {Rule} */ { id }) => id,
    pageSize: 15,
    empty: () => (failure ? empty("Cannot read the rules", failure) : empty("No lifecycle rules")),
    columns: [
      { label: "Name", cell: nameCell },
      { label: "Objects", cell: ({ node }) => describeFilter(node) },
      { label: "Effect", cell: ({ node }) => describeActions(node) },
      { label: "", cell: removeButton },
    ],
  });
  const load = async () => {
    failure = "";
    const failed = (/** @type {unknown} */ error) => ((failure = message(error)), { rules: [] });
    list.set((await read(bucket, signal).catch(failed)).rules);
    const options = { small: true, disabled: disabled || failure };
    patch(actions, button("Add transition", () => addTransition(bucket).then(load), options));
  };
  load();
  return card({ title: "Lifecycle rules", actions, flush: true }, list.element);
}

/** @param {Rule} rule */
function nameCell({ id, node }) {
  return inline(literal(id), text(node, "Status") !== "Enabled" && badge("Disabled", "warn"));
}

/** @param {Element} rule */
function describeFilter(rule) {
  const prefix = text(rule, "Prefix");
  const narrowed = rule.querySelector("Tag, ObjectSizeGreaterThan, ObjectSizeLessThan");
  return inline(prefix ? literal(prefix) : "The whole bucket", narrowed && badge("By tag or size"));
}

/** @param {Element} rule */
function describeActions(rule) {
  const actions = [...rule.children].flatMap((child) => ACTIONS[child.localName]?.(child) ?? []);
  return capitalized(actions.join("; "));
}

/** @param {Element} action */
function due(action) {
  const days = action.querySelector("Days, NoncurrentDays, DaysAfterInitiation")?.textContent;
  const [date, kept] = [text(action, "Date"), text(action, "NewerNoncurrentVersions")];
  const when = days ? `after ${plural(Number(days), "day")}` : date && `on ${date.slice(0, 10)}`;
  return kept ? `${when}, except for the newest ${kept}` : when;
}

/**
 * Only operators can list the classes and tiers; other users type a name.
 * @returns {Promise<Field>}
 */
async function targetField() {
  const field = { name: "to", label: "Move to", required: true };
  if (!session().admin_read) return { ...field, hint: "The name of a storage class or a tier." };
  /** @type {[string[], {name: string}[]]} */
  const [classes, tiers] = await Promise.all([ruleTargets(), get("/tiers")]);
  const options = [...classes, ...tiers.map(({ name }) => name)];
  const hint = options.length > 0 ? "A storage class or a tier." : "Add a class or a tier first.";
  return { ...field, type: "select", options, hint };
}

/** @param {string} bucket */
async function addTransition(bucket) {
  return formDialog({
    title: "Add a transition",
    intro: "The rule also applies to existing objects. By default, those below 128 KiB stay.",
    fields: [
      { name: "id", label: "Name", required: true },
      { name: "prefix", label: "Prefix", placeholder: "The whole bucket", warning: starWarning },
      { name: "days", label: "After (days)", type: "number", value: 30, required: true },
      await targetField(),
    ],
    submit: "Add",
    onSubmit: ({ id = "", prefix = "", days = "", to = "" }, { signal }) =>
      update(bucket, signal, (rules) => {
        const filter = `<Filter>${element("Prefix", parsePrefix(prefix))}</Filter>`;
        const action = element("Days", days) + element("StorageClass", to);
        const content = `${element("ID", id)}${filter}${element("Status", "Enabled")}`;
        const source = `<Rule>${content}<Transition>${action}</Transition></Rule>`;
        return [...rules, { source }];
      }),
  });
}

/**
 * @param {string} bucket
 * @param {string} id
 */
function remove(bucket, id) {
  return confirmDialog({
    title: "Remove this rule?",
    body: h("p", null, "All actions of ", literal(id), " stop. Objects stay where they are."),
    submit: "Remove",
    danger: true,
    action: ({ signal }) =>
      update(bucket, signal, (rules) => rules.filter((rule) => rule.id !== id)),
  });
}

/**
 * @param {string} bucket
 * @param {AbortSignal} signal
 * @returns {Promise<{rules: Rule[], headers?: Record<string, string>}>}
 */
async function read(bucket, signal) {
  const response = await send("GET", { bucket }, { query: SUBRESOURCE, signal }).catch((error) =>
    hasStatus(error, 404) ? null : Promise.reject(error),
  );
  if (!response) return { rules: [] };
  const sources = response.responseText.match(/<Rule>.*?<\/Rule>/gs) ?? [];
  const nodes = [...(response.responseXML?.getElementsByTagName("Rule") ?? [])];
  if (nodes.length === 0 || nodes.length !== sources.length) {
    throw new Error("a browser cannot parse these rules: use an S3 client");
  }
  const minimum = response.getResponseHeader(MINIMUM_SIZE);
  return {
    rules: nodes.map((node, i) => ({ id: text(node, "ID"), node, source: sources[i] ?? "" })),
    headers: minimum ? { [MINIMUM_SIZE]: minimum } : {},
  };
}

/**
 * S3 replaces the whole configuration, so the change applies to the rules as they are now.
 * @param {string} bucket
 * @param {AbortSignal} signal
 * @param {(rules: Rule[]) => {source: string}[]} change
 */
async function update(bucket, signal, change) {
  const { rules, headers } = await read(bucket, signal);
  const content = change(rules).map(({ source }) => source).join("");
  if (!content) return send("DELETE", { bucket }, { query: SUBRESOURCE, signal });
  const body = `<LifecycleConfiguration>${content}</LifecycleConfiguration>`;
  return send("PUT", { bucket }, { query: SUBRESOURCE, headers, body, signal });
}
