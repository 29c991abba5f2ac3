// The replication of a bucket. Adding or removing a rule keeps the others as they are.

import { get, path, session } from "../lib/api.js";
import { confirmDialog, formDialog } from "../lib/dialog.js";
import { h, patch } from "../lib/dom.js";
import { count, duration, parsePrefix, starWarning } from "../lib/format.js";
import { poll } from "../lib/poll.js";
import { table } from "../lib/table.js";
import { badge, banner, button, card, empty, facts, prose } from "../lib/ui.js";
import { badges, inline, literal, rowButton } from "./common.js";
import { read, unreadable, write } from "./configuration.js";
import { element, parent, text } from "./s3.js";

/** @import { Field } from "../lib/form.js" */
/** @import { Page } from "../lib/router.js" */

/**
 * @typedef {object} Destination
 * @property {string} remote
 * @property {number} backlog
 * @property {number} oldest_seconds
 * @property {number} dropped
 * @property {number} failed
 * @property {boolean} paused
 * @property {string | null} error
 */

const [SUBRESOURCE, ROOT] = ["replication", "ReplicationConfiguration"];

/**
 * A panel with the rules and, for operators, the backlog.
 * @param {Page} page
 * @param {string} bucket
 * @param {string | false} disabled
 */
export function replicationCard(page, bucket, disabled) {
  const [actions, backlog] = [h("div"), h("div", { class: "card-body stack slot" })];
  /** @type {Element | null} */
  let failure = null;
  const reload = () => Promise.all([load(), refresh?.()]);
  /** @param {Element} rule */
  const removeButton = (rule) =>
    rowButton("Remove", `replication rule ${text(rule, "ID")}`, disabled, () =>
      remove(bucket, rule).then(reload),
    );
  const list = table({
    label: "Replication rules",
    key: serialize,
    pageSize: 15,
    empty: () => failure ?? empty("No replication rules"),
    columns: [
      { label: "Name", cell: nameCell },
      { label: "Objects", cell: describeFilter },
      { label: "Remote", cell: (rule) => literal(remoteOf(rule)) },
      { label: "Options", cell: describeOptions },
      { label: "", cell: removeButton },
    ],
  });
  const load = async () => {
    try {
      const { root } = await read(bucket, SUBRESOURCE, page.signal);
      failure = null;
      list.set(rulesOf(root));
      const options = { small: true, disabled, name: "Add replication rule" };
      patch(actions, button("Add rule", () => add(bucket).then(reload), options));
    } catch (error) {
      const note = unreadable(error, "s3:GetReplicationConfiguration", load);
      failure = h("div", { class: "card-body" }, note);
      list.set([]);
      patch(actions);
    }
  };
  const loadBacklog = async () => {
    /** @type {{destinations: Destination[], warnings?: string[]}} */
    const status = await get(path`/buckets/${bucket}/replication`, page.signal);
    const warnings = status.warnings?.map((warning) => banner("warn", prose(warning)));
    patch(backlog, warnings, status.destinations.map(describeBacklog));
  };
  const refresh = session().admin_read ? poll(page, loadBacklog) : null;
  load();
  return card({ title: "Replication", actions, flush: true }, list.element, backlog);
}

/** @param {Destination} destination */
function describeBacklog({ remote, backlog, oldest_seconds: age, dropped, failed, paused, error }) {
  const state = inline(
    `${count(backlog)} queued${backlog > 0 ? `, the oldest for ${duration(age)}` : ""}`,
    paused && badge("Paused", "warn"),
    failed > 0 && badge(`${count(failed)} failed`, "bad"),
    dropped > 0 && badge(`${count(dropped)} dropped`, "bad"),
  );
  return [
    facts([[`Backlog of ${remote}, from all buckets`, state]]),
    error && banner("warn", prose(error)),
  ];
}

/** @param {Element} [root] */
function rulesOf(root) {
  return [...(root?.getElementsByTagName("Rule") ?? [])];
}

/** @param {Element} rule */
function remoteOf(rule) {
  return text(rule, "Bucket").trim().replace(/^.*?:::/, "");
}

/**
 * @param {Element} rule
 * @param {string} selector
 */
function isEnabled(rule, selector) {
  return rule.querySelector(`${selector} > Status`)?.textContent?.trim() === "Enabled";
}

/** @param {Element} rule */
function nameCell(rule) {
  return inline(literal(text(rule, "ID")), !isEnabled(rule, "Rule") && badge("Disabled", "warn"));
}

/** @param {Element} rule */
function describeFilter(rule) {
  const prefix = text(rule, "Prefix");
  const tags = [...rule.getElementsByTagName("Tag")];
  return inline(
    prefix ? literal(prefix) : "The whole bucket",
    tags.map((tag) => badge(`${text(tag, "Key")}=${text(tag, "Value")}`)),
  );
}

/** @param {Element} rule */
function describeOptions(rule) {
  const [storageClass, key] = [text(rule, "StorageClass"), text(rule, "ReplicaKmsKeyID")];
  // The older form of a rule, which has no filter, replicates delete markers by default.
  const markers = rule.querySelector("DeleteMarkerReplication")
    ? isEnabled(rule, "DeleteMarkerReplication")
    : rule.querySelector("Rule > Prefix") !== null;
  const options = [
    markers ? "Delete markers" : "",
    isEnabled(rule, "DeleteReplication") ? "Permanent deletes" : "",
    isEnabled(rule, "ExistingObjectReplication") ? "Existing objects" : "",
    storageClass && `Class ${storageClass}`,
    key && `KMS key ${key}`,
  ];
  return badges(options.filter(Boolean));
}

/**
 * Only administrators can list the remotes; other users type a name.
 * @returns {Promise<Field>}
 */
async function remoteField() {
  const field = { name: "remote", label: "Remote", required: true };
  if (!session().admin_write) return { ...field, hint: "A remote that you have a grant for." };
  /** @type {{name: string, kind: string}[]} */
  const remotes = await get("/remotes");
  const options = remotes.filter(({ kind }) => kind === "bucket").map(({ name }) => name);
  const hint = options.length > 0 ? undefined : "Register one first, with enfilade remote add.";
  return { ...field, type: "select", options, hint };
}

/** @param {string} bucket */
async function add(bucket) {
  const intro =
    "The rule applies to new writes, and takes priority over other rules for its remote. " +
    "For existing objects, run `enfilade replication backfill`.";
  const hint = "In an unversioned destination, a marker deletes its object for good.";
  return formDialog({
    title: "Add a replication rule",
    intro: h("p", null, prose(intro)),
    fields: [
      { name: "id", label: "Name", required: true },
      await remoteField(),
      { name: "prefix", label: "Prefix", placeholder: "The whole bucket", warning: starWarning },
      { name: "markers", label: "Replicate delete markers", type: "checkbox", hint },
      { name: "deletes", label: "Replicate permanent deletes", type: "checkbox" },
    ],
    submit: "Add",
    onSubmit: async ({ id = "", remote = "", prefix = "", markers, deletes }, { signal }) => {
      const { root } = await read(bucket, SUBRESOURCE, signal);
      const priorities = rulesOf(root).map((rule) => Number(text(rule, "Priority")));
      const status = (/** @type {unknown} */ on) => element("Status", on ? "Enabled" : "Disabled");
      const rule = parent(
        "Rule",
        element("ID", id),
        element("Priority", Math.max(0, ...priorities) + 1),
        status(true),
        parent("Filter", element("Prefix", parsePrefix(prefix))),
        parent("DeleteMarkerReplication", status(markers)),
        parent("DeleteReplication", status(deletes)),
        parent("Destination", element("Bucket", `arn:aws:s3:::${remote.trim()}`)),
      );
      const old = root ? serialize(root) : parent(ROOT, element("Role", ""));
      return write(bucket, SUBRESOURCE, old.replace(/<\/[^<]*$/, (end) => rule + end), signal);
    },
  });
}

/**
 * @param {string} bucket
 * @param {Element} rule
 */
function remove(bucket, rule) {
  return confirmDialog({
    title: "Remove this replication rule?",
    body: h("p", null, "Its backlog is discarded. Replicas stay at ", literal(remoteOf(rule)), "."),
    submit: "Remove",
    danger: true,
    action: async ({ signal }) => {
      const { root } = await read(bucket, SUBRESOURCE, signal);
      const found = rulesOf(root).find((other) => other.isEqualNode(rule));
      if (!root || !found) throw new Error("someone changed or removed this rule meanwhile");
      found.remove();
      return write(bucket, SUBRESOURCE, rulesOf(root).length > 0 ? serialize(root) : "", signal);
    },
  });
}

/**
 * A parser would turn a bare carriage return into a line feed.
 * @param {Element} node
 */
function serialize(node) {
  return new XMLSerializer().serializeToString(node).replaceAll("\r", "&#13;");
}
