// Components that the storage and identity pages share.

import { request } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { NONE, count, plural } from "../lib/format.js";
import { href } from "../lib/router.js";
import { badge, banner, button } from "../lib/ui.js";

/** @import { Child } from "../lib/dom.js" */
/** @import { Tone } from "../lib/ui.js" */
/** @import { Cursor, Target } from "./s3.js" */

/** @typedef {(action: string) => string | false} Denied Gives the reason to disable a control. */

const BADGES_MAX = 6;
const SILENT_MAX = 8;

/** Control characters, and those that are invisible or reorder the text around them. */
const HIDDEN = /([\p{Cc}\u200b\u200e\u200f\u2028-\u202e\u2066-\u2069\ufeff])/u;

/**
 * Shows a key or other user's text exactly: spaces are kept, and hidden characters are escaped.
 * @param {string} text
 */
export function literal(text) {
  const parts = text.split(HIDDEN).map((part, index) => {
    if (index % 2 === 0) return part;
    const code = part.charCodeAt(0).toString(16).toUpperCase().padStart(4, "0");
    return h("span", { class: "escape" }, `U+${code}`);
  });
  return h("bdi", { class: "literal" }, parts);
}

/**
 * Asks which S3 actions the user may perform. The answer is only a hint, because the gateway
 * decides each request; without an answer, every control stays enabled.
 * @param {Target} target
 * @param {string[]} actions
 * @returns {Promise<Denied>}
 */
export async function permissions({ bucket, key }, actions) {
  const asked = request("POST", "/console/api/allowed", { bucket, key, actions });
  /** @type {{allowed: string[]}} */
  const { allowed } = await asked.catch(() => ({ allowed: actions }));
  return (action) => !allowed.includes(action) && `Requires the ${action} permission`;
}

/**
 * The folder that contains `key`, with its final slash.
 * @param {string} key
 */
export function folderOf(key) {
  return key.slice(0, key.lastIndexOf("/") + 1);
}

/**
 * Links to the bucket list, the bucket, and each folder of `prefix`.
 * @param {string} bucket
 * @param {string} prefix
 */
export function breadcrumbs(bucket, prefix) {
  let path = "";
  const folders = (prefix.match(/[^/]*\/|[^/]+/g) ?? []).map((name) => {
    path += name;
    const label = name === "/" ? h("em", null, "(empty name)") : literal(name.replace(/\/$/, ""));
    return h("a", { href: href(["objects"], { bucket, prefix: path }) }, label);
  });
  const links = [
    h("a", { href: href(["buckets"]) }, "Buckets"),
    h("a", { href: href(["objects"], { bucket }) }, bucket),
    ...folders,
  ];
  const items = links.map((link) => h("li", null, link));
  return h("nav", { class: "crumbs", "aria-label": "Path" }, h("ol", null, items));
}

/** The position in a listing whose length is unknown. */
export class Pages {
  /** @type {Cursor[]} The cursors of the pages after the first, up to the current one. */
  #trail = [];

  get cursor() {
    return this.#trail.at(-1) ?? {};
  }

  get isFirst() {
    return this.#trail.length === 0;
  }

  rewind() {
    this.#trail = [];
  }

  /**
   * The buttons that turn the page.
   * @param {Cursor | null} next
   * @param {() => unknown} reload
   */
  controls(next, reload) {
    if (this.isFirst && !next) return null;
    const shown = this.#trail;
    /** @param {Cursor[]} trail */
    const turn = (trail) => {
      this.#trail = trail;
      return reload();
    };
    return h(
      "div",
      { class: "pager" },
      h("span", { class: "muted" }, `Page ${shown.length + 1}`),
      button("Previous", () => turn(shown.slice(0, -1)), {
        small: true,
        disabled: this.isFirst && "First page",
      }),
      button("Next", () => next && turn([...shown, next]), {
        small: true,
        disabled: !next && "Last page",
      }),
    );
  }
}

/**
 * A small button for the row of a table.
 * @param {string} label
 * @param {string} subject Completes the accessible name.
 * @param {string | false} disabled
 * @param {() => unknown} action
 */
export function rowButton(label, subject, disabled, action) {
  const name = `${label} ${subject}`;
  return button(label, action, { small: true, kind: "quiet", name, disabled });
}

/**
 * A link to the settings of a bucket.
 * @param {string} bucket
 * @param {boolean} small
 */
export function settingsLink(bucket, small) {
  const attributes = {
    class: small ? "button quiet small" : "button",
    href: href(["bucket"], { bucket }),
    "aria-label": `Settings of ${bucket}`,
  };
  return h("a", attributes, "Settings");
}

/**
 * Lays out badges or other short items in a row that wraps.
 * @param {Child[]} children
 */
export function inline(...children) {
  return h("span", { class: "inline" }, ...children);
}

/** Thrown when the user leaves a preview, so that the form stays open with its values. */
export function notApplied() {
  return new Error("nothing was changed: adjust the values, or cancel");
}

/**
 * The value of a number field; `null` if it is empty.
 * @param {string | undefined} text
 */
export function numberOrNull(text) {
  return text ? Number(text) : null;
}

/** A warning for a form that carries a secret, if the connection is neither TLS nor loopback. */
export function unencryptedWarning() {
  const text = "This connection is not encrypted, so secret keys can be read on the network.";
  return !isSecureContext && banner("warn", text);
}

/**
 * The first few names as badges.
 * @param {string[]} names
 * @param {Tone} [tone]
 */
export function badges(names, tone) {
  const shown = names.slice(0, BADGES_MAX).map((name) => badge(name, tone));
  const more = names.length - shown.length;
  const rest = names.length === 0 ? NONE : more > 0 && `and ${count(more)} more`;
  return inline(shown, h("span", { class: "muted" }, rest));
}

/**
 * A labelled list that applies a choice at once.
 * @param {string} label
 * @param {[string, string][]} options
 * @param {string} chosen
 * @param {(value: string) => void} apply
 */
export function select(label, options, chosen, apply) {
  /** @param {{currentTarget: HTMLSelectElement}} event */
  const onchange = (event) => apply(event.currentTarget.value);
  const items = options.map(([value, text]) =>
    h("option", { value, selected: value === chosen }, text),
  );
  const list = h("select", { "aria-label": label, onchange }, items);
  return h("label", { class: "choice" }, label, list);
}

/**
 * A warning about the processes whose part of a page is missing, if there are any.
 * @param {string[]} addresses
 * @param {string} noun
 * @param {string} nouns
 */
export function silence(addresses, noun, nouns) {
  const silent = [...new Set(addresses)].sort();
  const more = silent.length > SILENT_MAX ? ` and ${silent.length - SILENT_MAX} more` : "";
  return (
    silent.length > 0 &&
    banner(
      "warn",
      h("strong", null, `${plural(silent.length, noun, nouns)} did not answer`),
      `, so this page is incomplete: ${silent.slice(0, SILENT_MAX).join(", ")}${more}.`,
    )
  );
}
