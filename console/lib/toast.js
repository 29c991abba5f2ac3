// Short notices about the outcome of an action.

import { h } from "./dom.js";
import { message } from "./format.js";
import { icon } from "./icons.js";

const MOST = 4;
const region = h("div", { class: "toasts", "aria-live": "polite", popover: "manual" });
document.body.append(region);

/**
 * Reports a success. The notice disappears by itself.
 * @param {string} text
 */
export function toast(text) {
  const notice = show("good", text);
  setTimeout(() => notice.remove(), 5000);
}

/**
 * Reports a failure. The notice stays until it is dismissed.
 * @param {unknown} error
 */
export function toastError(error) {
  if (!isAbort(error)) show("bad", message(error));
}

/**
 * Whether `error` only says that a signal was aborted.
 * @param {unknown} error
 */
export function isAbort(error) {
  return error instanceof DOMException && error.name === "AbortError";
}

/**
 * Reports what stopped work has done. The notice stays until it is dismissed. It replaces an equal
 * one, because a dialog and the one that opened it stop together.
 * @param {string} text
 */
export function toastStop(text) {
  [...region.children].find((notice) => notice.textContent === text)?.remove();
  return show("warn", text);
}

/** Removes all notices. */
export function clearToasts() {
  region.replaceChildren();
}

/** Removes all notices but those of `toastStop`. */
export function clearToastsExceptStops() {
  for (const notice of region.querySelectorAll(".toast:not(.warn)")) notice.remove();
}

/**
 * @param {"good" | "warn" | "bad"} tone
 * @param {string} text
 */
function show(tone, text) {
  const dismiss = { class: "button quiet small", "aria-label": "Dismiss" };
  /** @type {HTMLElement} */
  const notice = h(
    "div",
    { class: `toast ${tone}`, role: tone === "bad" ? "alert" : "status" },
    icon(tone === "good" ? "check" : "alert"),
    h("span", null, text),
    h("button", { ...dismiss, onclick: () => notice.remove() }, icon("close")),
  );
  region.append(notice);
  if (region.childElementCount > MOST) region.firstElementChild?.remove();
  // Reopening raises the region above any open dialog.
  region.togglePopover(false);
  region.togglePopover(true);
  return notice;
}
