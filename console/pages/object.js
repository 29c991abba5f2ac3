// The page of one object: its preview, properties, metadata, tags, versions and copies.

import { post } from "../lib/api.js";
import { confirmDialog } from "../lib/dialog.js";
import { h, patch } from "../lib/dom.js";
import { bytes, count, message, time } from "../lib/format.js";
import { poll } from "../lib/poll.js";
import { href, navigate } from "../lib/router.js";
import { table } from "../lib/table.js";
import { toast } from "../lib/toast.js";
import { badge, banner, button, card, empty, facts, loading, pageHeader } from "../lib/ui.js";
import { Pages, breadcrumbs, folderOf, inline, literal, permissions, rowButton } from "./common.js";
import { fieldsCard } from "./extraction.js";
import { previewCard } from "./media.js";
import {
  OBJECT_ACTIONS,
  cannot,
  downloadLink,
  remove,
  share,
  versionBadges,
} from "./object-actions.js";
import { describeRule } from "./rules.js";
import { hasStatus, list, query, send } from "./s3.js";
import { tagsCard } from "./tags.js";

/** @import { Page } from "../lib/router.js" */
/** @import { Column } from "../lib/table.js" */
/** @import { Tone } from "../lib/ui.js" */
/** @import { Denied } from "./common.js" */
/** @import { Version } from "./object-actions.js" */
/** @import { Rule } from "./rules.js" */
/** @import { Entry } from "./s3.js" */

/**
 * @typedef {object} Copy
 * @property {string} place
 * @property {string} kind
 * @property {string} state
 * @property {string | null} since
 * @property {string} location
 */

/**
 * @typedef {object} Copies
 * @property {string} state
 * @property {Copy[]} copies
 * @property {string[]} missing
 * @property {Rule | null} rule
 * @property {string | null} pin
 */

/**
 * @typedef {object} View
 * @property {Version} version
 * @property {Denied} denied
 * @property {AbortSignal} signal
 * @property {() => Promise<void>} refresh
 */

const VERSIONS_PER_PAGE = 20;
const METADATA = "x-amz-meta-";

/** @type {Record<string, Tone>} */
const COPY_TONES = { pending: "info", damaged: "bad", failed: "bad" };

/** The properties that only some objects have, by the header that reports each. */
const OPTIONAL = {
  "x-amz-version-id": "Version",
  "x-amz-server-side-encryption": "Encryption",
  "x-amz-object-lock-mode": "Lock mode",
  "x-amz-object-lock-retain-until-date": "Locked until",
  "x-amz-object-lock-legal-hold": "Legal hold",
  "x-amz-replication-status": "Replication",
  "x-amz-expiration": "Expiration",
};

/** @param {Page} page */
export async function render(page) {
  const [bucket, key] = [page.query.get("bucket"), page.query.get("key")];
  if (!bucket || !key) return location.replace(href(["buckets"]));
  page.setTitle(`${bucket}/${key}`);
  const version = { bucket, key, versionId: page.query.get("version") ?? undefined };
  const denied = await permissions(version, OBJECT_ACTIONS);
  /** @type {View} */
  const view = { version, denied, signal: page.signal, refresh: () => refresh() };
  const header = h("div");
  const properties = h("div", { class: "stack" }, loading());
  const preview = previewCard(version, page.signal);
  const panels = [
    tagsCard(version, denied, page.signal),
    fieldsCard(version, page.signal),
    copiesCard(view),
    versionsCard(view),
  ];
  const [tags, ...others] = panels.map((panel) => panel.element);
  patch(header, heading(view, false));
  page.root.append(
    breadcrumbs(bucket, folderOf(key)),
    header,
    preview.element,
    h("div", { class: "columns" }, card({ title: "Properties" }, properties), tags),
    ...others,
  );
  const describe = async () => {
    try {
      const head = await send("HEAD", version, { signal: page.signal });
      patch(properties, propertyList(head));
      patch(header, heading(view, true));
      await preview.show(head);
    } catch (error) {
      preview.clear();
      patch(properties, banner("warn", whyUnreadable(error)));
      // An object that needs a customer's key, or that the user may not read, can still be deleted.
      patch(header, heading(view, !hasStatus(error, 404, 405)));
    }
  };
  const load = () => Promise.all([describe(), ...panels.map((panel) => panel.load())]);
  const refresh = poll(page, load, Infinity);
}

/** @param {unknown} error */
function whyUnreadable(error) {
  if (hasStatus(error, 404, 405)) return "This object does not exist, or has been deleted.";
  if (hasStatus(error, 400)) return "This object needs its owner's key, or the version is invalid.";
  return message(error);
}

/**
 * @param {View} view
 * @param {boolean} exists
 */
function heading({ version, denied, signal }, exists) {
  const { bucket, key, versionId } = version;
  const prefix = folderOf(key);
  const current = h("a", { href: href(["object"], { bucket, key }) }, "Show the latest version");
  const erase = async () => {
    const deleted = await remove(bucket, [{ kind: "object", key, versionId }], signal);
    if (deleted && !signal.aborted) navigate(href(["objects"], { bucket, prefix }));
  };
  return pageHeader(
    literal(key.slice(prefix.length) || key),
    versionId && ["Version ", h("code", null, versionId), " · ", current],
    exists && [
      button("Delete", erase, { kind: "danger", disabled: cannot(denied, "Delete", version) }),
      button("Share", () => share(version), {
        icon: "link",
        disabled: cannot(denied, "Get", version),
      }),
      downloadLink(version, denied, false),
    ],
  );
}

/** @param {XMLHttpRequest} response */
function propertyList(response) {
  /** @param {string} name */
  const header = (name) => response.getResponseHeader(name) ?? "";
  const size = Number(header("content-length"));
  /** @type {string[]} */
  const names = response.getAllResponseHeaders().match(/^[^:\r\n]+/gm) ?? [];
  const metadata = names.filter((name) => name.startsWith(METADATA));
  return [
    facts([
      ["Size", size < 1024 ? bytes(size) : `${bytes(size)} (${count(size)} bytes)`],
      ["Modified", time(header("last-modified"))],
      ["Content type", literal(header("x-enfilade-content-type"))],
      ["Storage class", header("x-amz-storage-class") || "STANDARD"],
      ["ETag", h("code", null, header("etag"))],
      ...Object.entries(OPTIONAL).map(
        /** @returns {[string, Node] | false} */
        ([name, label]) => names.includes(name) && [label, literal(header(name))],
      ),
    ]),
    metadata.length > 0 && h("h3", null, "Metadata"),
    metadata.length > 0 &&
      facts(metadata.map((name) => [name.slice(METADATA.length), literal(decoded(header(name)))])),
  ];
}

/**
 * Decodes the RFC 2047 form in which S3 returns metadata that is not ASCII.
 * @param {string} value
 */
function decoded(value) {
  try {
    return value.replace(/=\?UTF-8\?B\?([\w+/=]*)\?=(?: (?==\?))?/gi, (_, base64) =>
      new TextDecoder().decode(Uint8Array.from(atob(base64), (byte) => byte.charCodeAt(0))),
    );
  } catch {
    return value;
  }
}

/** @param {View} view */
function copiesCard({ version: { bucket, key, versionId }, signal }) {
  const [summary, notes] = [inline(), h("div", { class: "card-body slot" })];
  /** @type {ReturnType<typeof table<Copy>>} */
  const copies = table({
    label: "Copies",
    key: ({ kind, place }) => `${kind} ${place}`,
    empty: () => null,
    columns: [
      { label: "Place", cell: ({ place }) => place },
      { label: "Kind", cell: ({ kind }) => kind },
      { label: "State", cell: ({ state }) => badge(state, COPY_TONES[state] ?? "good") },
      { label: "Since", cell: ({ since }) => time(since) },
      { label: "Location", cell: ({ location }) => literal(location) },
    ],
  });
  /** @param {string} prefix */
  const scope = (prefix) => literal(`${bucket}/${prefix}`);
  const load = async () => {
    try {
      /** @type {Copies} */
      const found = await post("/objects/where", { bucket, key, version_id: versionId }, signal);
      const { missing, rule, pin } = found;
      copies.set(found.copies);
      patch(summary, badge(found.state, "info"));
      patch(
        notes,
        missing.length > 0 && banner("warn", `Copies still to be made: ${missing.join(", ")}.`),
        rule && h("p", null, "Rule for ", scope(rule.prefix), `: ${describeRule(rule)}.`),
        pin !== null && h("p", null, "The pin on ", scope(pin), " keeps it on the drives."),
      );
    } catch (error) {
      copies.set([]);
      patch(summary);
      const text = hasStatus(error, 403) ? "Only operators can see this." : message(error);
      patch(notes, h("p", { class: "muted" }, text));
    }
  };
  const options = { title: "Where the copies are", actions: summary, flush: true };
  return { element: card(options, notes, copies.element), load };
}

/** @param {View} view */
function versionsCard(view) {
  const { bucket, key } = view.version;
  const pages = new Pages();
  const footer = h("div", { class: "slot" });
  let nothing = "No versions";
  const versions = table({
    label: "Versions",
    key: ({ versionId }) => versionId ?? "",
    empty: () => empty(nothing),
    columns: versionColumns(view),
  });
  const load = async () => {
    const scope = { bucket, prefix: key, versions: true, limit: VERSIONS_PER_PAGE };
    try {
      // The versions of a key come before those of all longer keys that it is a prefix of.
      const { entries, next } = await list(scope, pages.cursor, view.signal);
      nothing = pages.isFirst ? "No versions" : "No older versions";
      versions.set(entries.filter((entry) => entry.key === key));
      patch(footer, pages.controls(next?.["key-marker"] === key ? next : null, view.refresh));
    } catch (error) {
      nothing = message(error);
      versions.set([]);
    }
  };
  return { element: card({ title: "Versions", flush: true }, versions.element, footer), load };
}

/**
 * @param {View} view
 * @returns {Column<Entry>[]}
 */
function versionColumns({ version: { bucket, key }, denied, signal, refresh }) {
  /** @param {Entry} entry */
  const name = (entry) => {
    const id = h("code", null, entry.versionId);
    const target = href(["object"], { bucket, key, version: entry.versionId });
    const label = entry.kind === "marker" ? id : h("a", { href: target }, id);
    return inline(label, versionBadges(entry));
  };
  /** @param {Entry} entry */
  const actions = (entry) => {
    const version = { bucket, key, versionId: entry.versionId };
    const subject = `version ${entry.versionId}`;
    const hasData = entry.kind === "object";
    const unrestorable = denied("s3:PutObject") || cannot(denied, "Get", version);
    return [
      hasData &&
        !entry.latest &&
        rowButton("Restore", subject, unrestorable, () => restore(version).then(refresh)),
      hasData && downloadLink(version, denied, true),
      rowButton("Delete", subject, cannot(denied, "Delete", version), () =>
        remove(bucket, [entry], signal).then(refresh),
      ),
    ];
  };
  return [
    { label: "Version", cell: name },
    { label: "Size", numeric: true, cell: ({ kind, size }) => kind === "object" && bytes(size) },
    { label: "Modified", cell: ({ modified }) => time(modified) },
    { label: "Storage class", cell: ({ storageClass }) => storageClass },
    { label: "", cell: actions },
  ];
}

/**
 * Copies an older version over the latest one.
 * @param {Version} version
 */
function restore({ bucket, key, versionId = "" }) {
  const source = `${bucket}/${encodeURIComponent(key)}?versionId=${encodeURIComponent(versionId)}`;
  return confirmDialog({
    title: "Restore this version?",
    body:
      `A copy of version ${versionId} becomes the latest version. ` +
      "If versioning is suspended, the copy permanently replaces the version named null.",
    submit: "Restore",
    action: async () => {
      await query("PUT", { bucket, key }, { headers: { "x-amz-copy-source": source } });
      toast("Restored the version.");
    },
  });
}
