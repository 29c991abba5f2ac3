// Modal dialogs. The browser confines the focus, closes them on Escape and restores the focus.

import { h } from "./dom.js";
import { form } from "./form.js";
import { button } from "./ui.js";

/** @import { Child } from "./dom.js" */
/** @import { FormOptions } from "./form.js" */

/**
 * Opens a dialog.
 * @param {{title: string, wide?: boolean}} options
 * @param {Child[]} children
 * @returns {{close: () => void, closed: Promise<void>}}
 */
export function dialog({ title, wide }, ...children) {
  const close = () => element.close();
  const body = h("div", { class: "dialog-body" }, ...children);
  /** @type {HTMLDialogElement} */
  const element = h(
    "dialog",
    { class: wide && "wide", "aria-label": title },
    h(
      "header",
      null,
      h("h2", null, title),
      button("", close, { kind: "quiet", small: true, icon: "close", name: "Close" }),
    ),
    body,
  );
  const closed = new Promise((resolve) => element.addEventListener("close", resolve));
  document.body.append(element);
  element.showModal();
  /** @type {HTMLElement | null} */
  const first = body.querySelector("input:enabled, select:enabled, textarea:enabled");
  first?.focus();
  return { close, closed: closed.then(() => element.remove()) };
}

/**
 * Opens a dialog with a form. The dialog stays open if `onSubmit` throws or returns `false`.
 * @param {FormOptions & {title: string, wide?: boolean}} options
 * @returns {Promise<boolean>} Whether the form was submitted, even if the user closed the dialog
 *   while the submission was in progress.
 */
export async function formDialog(options) {
  let submitted = Promise.resolve(false);
  const opened = dialog(
    options,
    form({
      ...options,
      onCancel: () => opened.close(),
      onSubmit: async (values) => {
        const outcome = (async () => (await options.onSubmit(values)) !== false)();
        submitted = outcome.catch(() => false);
        if (await outcome) opened.close();
      },
    }),
  );
  await opened.closed;
  return submitted;
}

/**
 * Asks before running `action`.
 * @param {object} options
 * @param {string} options.title
 * @param {Child} options.body
 * @param {string} options.submit The label of the confirming button.
 * @param {boolean} [options.danger]
 * @param {() => unknown} options.action
 * @returns {Promise<boolean>} Whether the action ran and succeeded.
 */
export function confirmDialog({ title, body, submit, danger, action }) {
  return formDialog({ title, intro: body, fields: [], submit, danger, onSubmit: action });
}

/** Closes every dialog. */
export function closeDialogs() {
  for (const element of document.querySelectorAll("dialog")) element.close();
}
