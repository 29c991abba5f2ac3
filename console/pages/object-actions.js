// The actions on objects that the browser and the page of an object share.

import { request } from "../lib/api.js";
import { confirmDialog, dialog, formDialog } from "../lib/dialog.js";
import { h } from "../lib/dom.js";
import { count, duration, plural, time } from "../lib/format.js";
import { icon } from "../lib/icons.js";
import { toast } from "../lib/toast.js";
import { badge, banner, button, copyable } from "../lib/ui.js";
import { folderOf, literal } from "./common.js";
import { address, list, send, versioning } from "./s3.js";

/** @import { Work } from "../lib/dialog.js" */
/** @import { Denied } from "./common.js" */
/** @import { Cursor, Entry } from "./s3.js" */

/** @typedef {{bucket: string, key: string, versionId?: string}} Version */
/** @typedef {Pick<Entry, "kind" | "key" | "versionId">} Doomed */

/** The actions whose permissions the object pages check. */
export const OBJECT_ACTIONS = [
  "s3:GetObject",
  "s3:GetObjectVersion",
  "s3:PutObject",
  "s3:DeleteObject",
  "s3:DeleteObjectVersion",
  "s3:PutObjectTagging",
  "s3:PutObjectVersionTagging",
];

const NAMES_SHOWN = 5;
const DELETES_AT_ONCE = 4;
const LIFETIMES = [900, 3600, 86400, 7 * 86400];

/**
 * The reason why the user may not read or delete an object, or one of its versions.
 * @param {Denied} denied
 * @param {"Get" | "Delete"} verb
 * @param {{versionId?: string}} version
 */
export function cannot(denied, verb, { versionId }) {
  return denied(`s3:${verb}Object${versionId ? "Version" : ""}`);
}

/** @param {Entry} entry */
export function versionBadges({ kind, latest }) {
  return [kind === "marker" && badge("Delete marker", "warn"), latest && badge("Latest", "info")];
}

/**
 * A link that saves an object as a file.
 * @param {Version} version
 * @param {Denied} denied
 * @param {boolean} compact Shows only an icon.
 */
export function downloadLink(version, denied, compact) {
  const { key } = version;
  const [label, name] = compact ? ["", `Download ${key}`] : ["Download", undefined];
  const disabled = cannot(denied, "Get", version);
  if (disabled) {
    const kind = compact ? "quiet" : "primary";
    return button(label, () => null, { kind, small: compact, icon: "download", name, disabled });
  }
  const attributes = {
    class: `button ${compact ? "quiet small" : "primary"}`,
    href: address(version),
    download: key.slice(folderOf(key).length) || "object",
    "aria-label": name,
    title: name,
  };
  return h("a", attributes, icon("download"), label);
}

/**
 * Creates a presigned link and shows it.
 * @param {Version} version
 */
export function share({ bucket, key, versionId }) {
  /** @type {[string, string][]} */
  const options = LIFETIMES.map((seconds) => [`${seconds}`, duration(seconds)]);
  return formDialog({
    title: "Share an object",
    intro: h("p", null, "Anyone who has the link can download ", literal(key), "."),
    fields: [{ name: "seconds", label: "Valid for", type: "select", options, value: 3600 }],
    submit: "Create link",
    onSubmit: async ({ seconds }, { signal }) => {
      const wanted = { bucket, key, version_id: versionId, expires_s: Number(seconds) };
      /** @type {{url: string, expires_in_s: number}} */
      const link = await request("POST", "/console/api/share", wanted, signal);
      const expiry = time(Date.now() + link.expires_in_s * 1000);
      const isCapped = link.expires_in_s < wanted.expires_s;
      const cause = isCapped ? "when your credentials expire" : "unless your key is disabled";
      dialog(
        { title: "Share link", wide: true },
        copyable(link.url, "link"),
        h("p", { class: "muted" }, `It works until ${expiry}, ${cause}.`),
      );
    },
  });
}

/**
 * Asks, and then deletes objects, versions, and the current objects in folders. Closing the dialog
 * stops the deletion.
 * @param {string} bucket
 * @param {Doomed[]} entries
 * @param {AbortSignal} left Aborted when the user leaves the page.
 * @returns {Promise<boolean>} Whether everything was deleted.
 */
export async function remove(bucket, entries, left) {
  const keepsVersions = (await versioning(bucket, left)) === "Enabled";
  left.throwIfAborted();
  // After a failure, a second attempt must not delete, or count, these again.
  const remaining = new Set(entries.filter(({ kind }) => kind !== "folder"));
  let deleted = 0;
  /** @type {(objects: Doomed[], work: Work) => Promise<void>} */
  const removeAll = async (objects, { signal, report }) => {
    for (let first = 0; first < objects.length; first += DELETES_AT_ONCE) {
      // One request for each key, because the XML of DeleteObjects cannot carry every key.
      const requests = objects.slice(first, first + DELETES_AT_ONCE).map(async (object) => {
        await send("DELETE", { ...object, bucket }, { signal });
        remaining.delete(object);
        deleted++;
        report(`Deleted ${plural(deleted, "item")}`);
      });
      // The count is exact only once every request has ended, also if one has failed.
      await Promise.allSettled(requests);
      await Promise.all(requests);
    }
  };
  /** @param {Work} work */
  const action = async (work) => {
    await removeAll([...remaining], work);
    for (const { key: prefix } of entries.filter(({ kind }) => kind === "folder")) {
      for (let /** @type {Cursor | null} */ cursor = {}; cursor; ) {
        const page = await list({ bucket, prefix, limit: 1000 }, cursor, work.signal);
        await removeAll(page.entries, work);
        cursor = page.next;
      }
    }
    if (!work.signal.aborted) toast(`Deleted ${plural(deleted, "item")}.`);
  };
  return confirmDialog({
    title: `Delete ${plural(entries.length, "item")} from ${bucket}?`,
    body: [names(entries), consequences(entries, keepsVersions)],
    submit: "Delete",
    danger: true,
    action,
  });
}

/** @param {Doomed[]} entries */
function names(entries) {
  const shown = entries.slice(0, NAMES_SHOWN).map(({ kind, key, versionId }) => {
    const detail = kind === "folder" ? "and all its objects" : versionId && `version ${versionId}`;
    return h("li", null, literal(key), " ", h("span", { class: "muted" }, detail));
  });
  const more = entries.length - shown.length;
  return h("ul", { class: "names" }, shown, more > 0 && h("li", null, `and ${count(more)} more`));
}

/**
 * @param {Doomed[]} entries
 * @param {boolean} keepsVersions
 */
function consequences(entries, keepsVersions) {
  if (entries.every(({ kind }) => kind === "marker")) {
    return banner("info", "Deleting the latest delete marker brings back the version before it.");
  }
  if (keepsVersions && !entries.some(({ versionId }) => versionId)) {
    return banner("info", "This bucket keeps versions, so you can restore the objects later.");
  }
  return banner("warn", "The data is deleted permanently. This cannot be undone.");
}
