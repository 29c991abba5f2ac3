// The object browser. It holds one page of one folder, whatever the size of the bucket.

import { confirmDialog, formDialog } from "../lib/dialog.js";
import { h, patch } from "../lib/dom.js";
import { field } from "../lib/form.js";
import { bytes, time, typedPrefix } from "../lib/format.js";
import { icon } from "../lib/icons.js";
import { poll } from "../lib/poll.js";
import { href, navigate } from "../lib/router.js";
import { table } from "../lib/table.js";
import { toastError } from "../lib/toast.js";
import { button, card, empty, pageHeader } from "../lib/ui.js";
import { Pages, breadcrumbs, inline, literal, permissions, settingsLink } from "./common.js";
import { moveButtons } from "./moves.js";
import {
  OBJECT_ACTIONS,
  cannot,
  downloadLink,
  remove,
  share,
  versionBadges,
} from "./object-actions.js";
import { element, list, send, versioning } from "./s3.js";
import { enqueue, uploadPanel } from "./uploads.js";

/** @import { Page } from "../lib/router.js" */
/** @import { Column } from "../lib/table.js" */
/** @import { Denied } from "./common.js" */
/** @import { Entry, Listing } from "./s3.js" */

const PAGE_SIZE = 100;
const SEARCH_DELAY_MS = 250;

/** @param {Page} page */
export async function render(page) {
  const bucket = page.query.get("bucket");
  if (!bucket) return location.replace(href(["buckets"]));
  const prefix = page.query.get("prefix") ?? "";
  page.setTitle(`${bucket}/${prefix}`);
  const [denied, deniedOnBucket] = await Promise.all([
    // The name stands for any object in the folder.
    permissions({ bucket, key: `${prefix}object` }, OBJECT_ACTIONS),
    permissions({ bucket }, ["s3:PutBucketVersioning"]),
  ]);
  if (page.signal.aborted) return;
  const folder = new Folder(page, bucket, prefix, denied);
  const scope = { bucket, prefix: typedPrefix(prefix) };
  const moves = moveButtons(scope, prefix ? "folder" : "bucket");
  page.root.append(
    breadcrumbs(bucket, prefix),
    pageHeader(
      literal(prefix.match(/[^/]*\/?$/)?.[0] || bucket),
      versioningControl(bucket, deniedOnBucket("s3:PutBucketVersioning"), page.signal),
      h("a", { class: "button", href: href(["search"], scope) }, "Search here"),
      settingsLink(bucket, false),
      uploadControls(bucket, prefix, denied("s3:PutObject")),
    ),
    h("div", { class: "actions end slot" }, moves),
    uploadPanel(page.signal, folder.refresh),
    folder.element,
  );
  if (!denied("s3:PutObject")) acceptDrops(folder.element, bucket, prefix);
}

/** @param {Entry} entry */
function identity({ kind, key, versionId }) {
  return `${kind} ${versionId} ${key}`;
}

/** The listing of a folder, with its search box, selection and pages. */
class Folder {
  pages = new Pages();
  /** @type {Listing} */
  listing = { entries: [], next: null };
  /** @type {Set<Entry>} */
  selected = new Set();
  footer = h("div", { class: "slot" });
  selection = h("div", { class: "actions" });

  /**
   * @param {Page} page
   * @param {string} bucket
   * @param {string} prefix
   * @param {Denied} denied
   */
  constructor(page, bucket, prefix, denied) {
    this.signal = page.signal;
    this.bucket = bucket;
    this.prefix = prefix;
    this.denied = denied;
    this.search = page.query.get("search") ?? "";
    this.versions = page.query.has("versions");
    this.table = table({
      label: "Objects",
      columns: this.columns(),
      key: identity,
      pageSize: PAGE_SIZE,
      empty: () => this.emptyState(),
    });
    this.element = card({ flush: true }, this.toolbar(), this.table.element, this.footer);
    this.element.classList.add("browser");
    this.refresh = poll(page, () => this.load(), Infinity);
  }

  async load() {
    const { bucket, versions } = this;
    const prefix = this.prefix + this.search;
    const scope = { bucket, prefix, versions, folders: true, limit: PAGE_SIZE };
    try {
      this.listing = await list(scope, this.pages.cursor, this.signal);
    } catch (error) {
      if (this.listing.entries.length === 0) patch(this.table.element);
      throw error;
    }
    this.listing.entries.sort((a, b) => Number(b.kind === "folder") - Number(a.kind === "folder"));
    const before = new Set([...this.selected].map(identity));
    const kept = this.listing.entries.filter((entry) => before.has(identity(entry)));
    this.select(kept.filter((entry) => this.isSelectable(entry)));
    patch(this.footer, this.pages.controls(this.listing.next, this.refresh));
  }

  /** @param {Entry[]} entries */
  select(entries) {
    this.selected = new Set(entries);
    this.table.set(this.listing.entries);
    const disabled = this.undeletable();
    const all = this.listing.entries.filter((entry) => this.isSelectable(entry));
    const whole = entries.length > 0 && entries.length === all.length;
    patch(
      this.selection,
      button(whole ? "Select none" : "Select page", () => this.select(whole ? [] : all), {
        small: true,
        disabled: disabled || (all.length === 0 && "Nothing to select"),
      }),
      button(`Delete ${entries.length || ""}`.trim(), () => this.remove(entries), {
        small: true,
        icon: "trash",
        disabled: disabled || (entries.length === 0 && "Select objects first"),
      }),
      button("Refresh", this.refresh, { small: true }),
    );
  }

  undeletable() {
    return this.denied(this.versions ? "s3:DeleteObjectVersion" : "s3:DeleteObject");
  }

  /**
   * Deleting a folder leaves its older versions, so the list of versions does not offer it.
   * @param {Entry} entry
   */
  isSelectable({ kind }) {
    return !this.undeletable() && !(this.versions && kind === "folder");
  }

  /** @param {Entry[]} entries */
  async remove(entries) {
    await remove(this.bucket, entries, this.signal);
    this.refresh();
  }

  /** @param {string} prefix */
  address(prefix, search = "") {
    const versions = this.versions ? "on" : "";
    return href(["objects"], { bucket: this.bucket, prefix, search, versions });
  }

  toolbar() {
    let timer = 0;
    const restart = () => {
      if (this.signal.aborted) return;
      history.replaceState(null, "", this.address(this.prefix, this.search));
      this.pages.rewind();
      this.refresh();
    };
    /** @param {{currentTarget: HTMLInputElement}} event */
    const oninput = (event) => {
      this.search = event.currentTarget.value;
      clearTimeout(timer);
      timer = setTimeout(restart, SEARCH_DELAY_MS);
    };
    /** @param {{currentTarget: HTMLInputElement}} event */
    const onchange = (event) => {
      this.versions = event.currentTarget.checked;
      restart();
    };
    const name = "Search by prefix";
    const box = { type: "search", placeholder: name, "aria-label": name, spellcheck: "false" };
    return h(
      "div",
      { class: "toolbar" },
      h("input", { ...box, value: this.search, oninput }),
      field({
        name: "versions",
        label: "Show versions",
        type: "checkbox",
        value: this.versions,
        attributes: { onchange },
      }),
      this.selection,
    );
  }

  emptyState() {
    if (this.listing.next) return empty("No objects on this page", "The listing continues.");
    if (!this.pages.isFirst) return empty("No more objects");
    if (this.search) return empty("No name starts with this text", "The search is case-sensitive.");
    const hint = this.denied("s3:PutObject") ? [] : ["Upload files, or drop them here."];
    return empty("No objects here", ...hint);
  }

  /** @returns {Column<Entry>[]} */
  columns() {
    return [
      { label: "Name", cell: (entry) => this.nameCell(entry) },
      { label: "Size", numeric: true, cell: ({ kind, size }) => kind === "object" && bytes(size) },
      { label: "Modified", cell: ({ modified }) => modified && time(modified) },
      { label: "Storage class", cell: ({ storageClass }) => storageClass },
      { label: "", cell: (entry) => entry.kind === "object" && this.actionsCell(entry) },
    ];
  }

  /** @param {Entry} entry */
  nameCell(entry) {
    const { kind, key, versionId } = entry;
    const others = () => [...this.selected].filter((other) => other !== entry);
    const checked = this.selected.has(entry);
    const box = h("input", {
      type: "checkbox",
      "aria-label": `Select ${key}`,
      checked,
      disabled: !this.isSelectable(entry),
      onchange: () => this.select(checked ? others() : [...others(), entry]),
    });
    const version = kind === "object" ? versionId : undefined;
    const target =
      kind === "folder"
        ? this.address(key)
        : href(["object"], { bucket: this.bucket, key, version });
    const name = key.slice(this.prefix.length);
    const link = h(
      "a",
      { class: "entry", href: target },
      icon(kind === "folder" ? "folder" : "file"),
      name ? literal(name) : h("em", null, "(folder marker)"),
    );
    return h("div", { class: "entry" }, box, link, versionId && inline(versionBadges(entry)));
  }

  /** @param {Entry} entry */
  actionsCell({ key, versionId }) {
    const version = { bucket: this.bucket, key, versionId };
    return [
      downloadLink(version, this.denied, true),
      button("", () => share(version), {
        kind: "quiet",
        small: true,
        icon: "link",
        name: `Share ${key}`,
        disabled: cannot(this.denied, "Get", version),
      }),
    ];
  }
}

/**
 * Shows the bucket's versioning state, with a button that changes it.
 * @param {string} bucket
 * @param {string | false} disabled
 * @param {AbortSignal} signal
 */
function versioningControl(bucket, disabled, signal) {
  const line = inline("\u00a0");
  const draw = async () => {
    const state = await versioning(bucket, signal);
    if (state === null) return;
    const enabled = state === "Enabled";
    const submit = enabled ? "Suspend versioning" : "Enable versioning";
    const status = element("Status", enabled ? "Suspended" : "Enabled");
    const body = `<VersioningConfiguration>${status}</VersioningConfiguration>`;
    const change = () =>
      confirmDialog({
        title: `${submit} for ${bucket}?`,
        body: enabled
          ? "Existing versions stay. Objects written from now on can be overwritten permanently."
          : "Overwritten and deleted objects are kept, and use space until you delete them.",
        submit,
        danger: enabled,
        action: () => send("PUT", { bucket }, { query: { versioning: "" }, body }).then(draw),
      });
    const control = button(submit, change, { kind: "quiet", small: true, disabled });
    patch(line, `Versioning is ${state.toLowerCase() || "off"}.`, control);
  };
  draw();
  return line;
}

/**
 * @param {string} bucket
 * @param {string} prefix
 * @param {string | false} disabled
 */
function uploadControls(bucket, prefix, disabled) {
  /** @param {{currentTarget: HTMLInputElement}} event */
  const onchange = ({ currentTarget: input }) => {
    enqueue(bucket, prefix, input.files ?? []);
    input.value = "";
  };
  const files = h("input", { type: "file", hidden: true, multiple: true, onchange });
  const folder = h("input", { type: "file", hidden: true, webkitdirectory: true, onchange });
  const newFolder = () =>
    formDialog({
      title: "New folder",
      intro: "A folder is a prefix of keys. It appears in listings once it holds an object.",
      fields: [{ name: "name", label: "Name", required: true }],
      submit: "Open folder",
      onSubmit: ({ name = "" }) =>
        navigate(href(["objects"], { bucket, prefix: prefix + name.replace(/\/?$/, "/") })),
    });
  return [
    files,
    folder,
    button("New folder", newFolder, { disabled }),
    button("Upload folder", () => folder.click(), { disabled }),
    button("Upload files", () => files.click(), { kind: "primary", icon: "upload", disabled }),
  ];
}

/**
 * Uploads the files that are dropped on `zone`.
 * @param {HTMLElement} zone
 * @param {string} bucket
 * @param {string} prefix
 */
function acceptDrops(zone, bucket, prefix) {
  zone.addEventListener("dragover", (event) => {
    if (!event.dataTransfer?.types.includes("Files")) return;
    event.preventDefault();
    zone.classList.add("dropping");
  });
  zone.addEventListener("dragleave", () => zone.classList.remove("dropping"));
  zone.addEventListener("drop", (event) => {
    zone.classList.remove("dropping");
    if (!event.dataTransfer?.files.length) return;
    event.preventDefault();
    if ([...event.dataTransfer.items].some((item) => item.webkitGetAsEntry()?.isDirectory)) {
      toastError("a folder cannot be dropped here: use Upload folder");
    } else {
      enqueue(bucket, prefix, event.dataTransfer.files);
    }
  });
}
