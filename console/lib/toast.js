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
  if (error instanceof DOMException && error.name === "AbortError") return;
  show("bad", message(error));
}

/** Removes all notices. */
export function clearToasts() {
  region.replaceChildren();
}

/**
 * @param {"good" | "bad"} tone
 * @param {string} text
 */
function show(tone, text) {
  const dismiss = { class: "button quiet small", "aria-label": "Dismiss" };
  /** @type {HTMLElement} */
  const notice = h(
    "div",
    { class: `toast ${tone}`, role: tone === "bad" ? "alert" : "status" },
    icon(tone === "bad" ? "alert" : "check"),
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
