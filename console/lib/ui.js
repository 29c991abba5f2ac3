// Small stateless components. All of them may be used inside `patch`.

import { h } from "./dom.js";
import { message, percent } from "./format.js";
import { icon } from "./icons.js";
import { toast, toastError } from "./toast.js";

/** @import { Child } from "./dom.js" */
/** @import { IconName } from "./icons.js" */
/** @typedef {"good" | "warn" | "bad" | "info" | "neutral"} Tone */

/** @type {WeakSet<Element>} */
const busy = new WeakSet();

/**
 * A button. It ignores clicks while `action` runs, and reports a failure in a toast.
 * @param {string} label
 * @param {() => unknown} action
 * @param {object} [options]
 * @param {"primary" | "danger" | "quiet"} [options.kind]
 * @param {boolean} [options.small]
 * @param {IconName} [options.icon]
 * @param {string | false} [options.disabled] The reason why the button cannot be used.
 * @param {string} [options.name] The accessible name, if the label alone is ambiguous.
 */
export function button(label, action, options = {}) {
  /** @param {Event} event */
  const onclick = async (event) => {
    const target = /** @type {Element} */ (event.currentTarget);
    if (busy.has(target)) return;
    busy.add(target);
    target.setAttribute("aria-busy", "true");
    try {
      await action();
    } catch (error) {
      toastError(error);
    } finally {
      busy.delete(target);
      target.removeAttribute("aria-busy");
    }
  };
  const attributes = {
    type: "button",
    class: `button ${options.kind ?? ""} ${options.small ? "small" : ""}`,
    disabled: Boolean(options.disabled),
    title: options.disabled || options.name,
    "aria-label": options.name,
    onclick,
  };
  return h("button", attributes, options.icon && icon(options.icon), label);
}

/**
 * The heading of a page.
 * @param {Child} title
 * @param {Child} [description]
 * @param {Child[]} actions
 */
export function pageHeader(title, description, ...actions) {
  return h(
    "header",
    { class: "page-header" },
    h("div", null, h("h1", null, title), description && h("p", { class: "muted" }, description)),
    h("div", { class: "actions" }, ...actions),
  );
}

/**
 * A titled panel.
 * @param {{title?: string, actions?: Child, flush?: boolean}} options `flush` omits the padding.
 * @param {Child[]} children
 */
export function card({ title, actions, flush }, ...children) {
  return h(
    "section",
    { class: "card", "aria-label": title, key: title },
    title && h("header", null, h("h2", null, title), h("div", { class: "actions" }, actions)),
    h("div", { class: flush ? "card-flush" : "card-body" }, ...children),
  );
}

/**
 * A headline figure, for a container with the class `statistics`.
 * @param {string} name
 * @param {Child} value
 * @param {Child} note
 * @param {Child} [bar]
 */
export function statistic(name, value, note, bar) {
  return h(
    "section",
    { class: "card statistic", "aria-label": name },
    h("h2", null, name),
    h("p", null, value),
    h("small", null, note),
    bar,
  );
}

/**
 * @param {string} text
 * @param {Tone} [tone]
 */
export function badge(text, tone = "neutral") {
  return h("span", { class: `badge ${tone}` }, text);
}

/**
 * A message across the page.
 * @param {Tone} tone
 * @param {Child[]} children
 */
export function banner(tone, ...children) {
  const name = tone === "good" ? "check" : tone === "bad" || tone === "warn" ? "alert" : "info";
  const role = tone === "bad" ? "alert" : "status";
  return h("div", { class: `banner ${tone}`, role }, icon(name), h("div", null, ...children));
}

/**
 * A message of the server, in which backquotes enclose commands.
 * @param {string} text
 */
export function prose(text) {
  return text.split(/`([^`]+)`/).map((part, index) => (index % 2 ? h("code", null, part) : part));
}

/**
 * The server's warnings. They may quote what a user typed, so backquotes stay as they are.
 * @param {string[]} [texts]
 */
export function warningBanners(texts = []) {
  return texts.map((text) => banner("warn", text));
}

/** @param {unknown} error */
export function errorBanner(error) {
  return banner("bad", prose(message(error)));
}

/**
 * Stands in for a list that has no entries.
 * @param {string} title
 * @param {Child[]} children
 */
export function empty(title, ...children) {
  const hint = children.length > 0 && h("div", null, ...children);
  return h("div", { class: "empty" }, h("strong", null, title), hint);
}

/** Stands in for content that has not arrived. */
export function loading() {
  return h("div", { class: "loading", role: "status" }, "Loading…");
}

/**
 * A progress bar.
 * @param {number | null} share From 0 to 1; `null` if unknown.
 * @param {string} label
 * @param {Tone} [tone]
 */
export function progress(share, label, tone = "info") {
  const known = share === null ? null : Math.min(1, Math.max(0, share));
  const attributes = {
    class: `progress ${tone} ${known === null ? "unknown" : ""}`,
    role: "progressbar",
    "aria-label": label,
    "aria-valuenow": known === null ? null : Math.floor(known * 100),
    title: known === null ? null : percent(known),
  };
  return h("div", attributes, h("div", { style: { width: `${(known ?? 1) * 100}%` } }));
}

/**
 * A list of labelled values. Entries that are `false` are omitted.
 * @param {([string, Child] | false)[]} entries
 */
export function facts(entries) {
  const rows = entries.map((entry) => entry && [h("dt", null, entry[0]), h("dd", null, entry[1])]);
  return h("dl", { class: "facts" }, rows);
}

/**
 * Text in a fixed-width box, with a button that copies it.
 * @param {string} text
 * @param {string} label Describes the text, such as `secret key`.
 */
export function copyable(text, label) {
  const copy = async () => {
    // Browsers offer the clipboard only over HTTPS and on loopback.
    if (!navigator.clipboard) throw new Error("copying needs HTTPS: select the text and copy it");
    await navigator.clipboard.writeText(text);
    toast(`Copied the ${label}.`);
  };
  return h(
    "div",
    { class: "copyable" },
    h("code", null, text),
    button("", copy, { kind: "quiet", small: true, icon: "copy", name: `Copy the ${label}` }),
  );
}
