// Modal dialogs. The browser confines the focus and restores it. However a dialog is closed, its
// work stops, and the user is told how far it got.

import { h } from "./dom.js";
import { form } from "./form.js";
import { message } from "./format.js";
import { isAbort, toastStop } from "./toast.js";
import { button } from "./ui.js";

/** @import { Child } from "./dom.js" */
/** @import { FormOptions } from "./form.js" */

/**
 * What a submission gets from its dialog. One that sends several requests must check the signal
 * before each further one. It never abandons a change that it has sent, because only the response
 * says whether the change was made.
 * @typedef {object} Work
 * @property {AbortSignal} signal Aborted when the dialog closes.
 * @property {(done: string) => void} report Records all that has been changed, such as
 *   `Deleted 8 items`. The dialog shows it, and so does the notice after a stop.
 */

/**
 * @typedef {object} Lifetime
 * @property {AbortSignal} [parent] The signal of the work that opens the dialog. If that work has
 *   stopped, the dialog does not open. A failure after the dialog has closed is thrown to it.
 * @property {(signal: AbortSignal) => void} [onOpen] Starts reads that end with the dialog.
 */

/** @type {Set<() => void>} The `close` of each open dialog. */
const closers = new Set();

/**
 * Opens a dialog. Its `signal` is aborted when it closes.
 * @param {{title: string, wide?: boolean}} options
 * @param {Child[]} children
 * @returns {{close: () => void, signal: AbortSignal}}
 */
export function dialog({ title, wide }, ...children) {
  const lifetime = new AbortController();
  // The browser's `close` event comes in a later task, before which more requests could be sent.
  const close = () => {
    closers.delete(close);
    element.close();
    element.remove();
    lifetime.abort();
  };
  const body = h("div", { class: "dialog-body" }, ...children);
  /** @type {HTMLDialogElement} */
  const element = h(
    "dialog",
    { class: wide && "wide", "aria-label": title, oncancel: close, onclose: close },
    h(
      "header",
      null,
      h("h2", null, title),
      button("", close, { kind: "quiet", small: true, icon: "close", name: "Close" }),
    ),
    body,
  );
  closers.add(close);
  document.body.append(element);
  element.showModal();
  /** @type {HTMLElement | null} */
  const first = body.querySelector("input:enabled, select:enabled, textarea:enabled");
  first?.focus();
  return { close, signal: lifetime.signal };
}

/**
 * Opens a dialog with a form. The dialog stays open if `onSubmit` throws or returns `false`.
 * @param {Omit<FormOptions, "onSubmit"> & Lifetime & {title: string, wide?: boolean,
 *   onSubmit: (values: Record<string, string>, work: Work) => unknown}} options
 * @returns {Promise<boolean>} Whether a submission succeeded. If the dialog is closed during one,
 *   this waits for its request in flight.
 */
export async function formDialog(options) {
  const { parent } = options;
  parent?.throwIfAborted();
  const status = h("p", { class: "muted slot", role: "status" });
  let done = "";
  /** @type {Work["report"]} */
  const report = (text) => {
    done = text;
    status.textContent = `${text} so far.`;
  };
  /** @type {Promise<boolean> | undefined} */
  let running;
  let succeeded = false;
  /** @param {Record<string, string>} values */
  const onSubmit = async (values) => {
    running = (async () => (await options.onSubmit(values, { signal, report })) !== false)();
    try {
      succeeded = await running;
    } catch (error) {
      if (!signal.aborted) throw error;
    } finally {
      running = undefined;
    }
    if (succeeded) close();
  };
  const content = form({ ...options, status, onSubmit, onCancel: () => close() });
  const { close, signal } = dialog(options, content);
  options.onOpen?.(signal);
  await new Promise((resolve) => signal.addEventListener("abort", resolve));
  if (running) succeeded = await reportStop(running, () => done, parent);
  if (!succeeded) parent?.throwIfAborted();
  return succeeded;
}

/**
 * Waits for a submission whose dialog has closed, and tells the user what it has done.
 * @param {Promise<boolean>} running
 * @param {() => string} done Its latest report.
 * @param {AbortSignal} [parent]
 * @returns {Promise<boolean>} Whether it succeeded all the same.
 */
async function reportStop(running, done, parent) {
  const waiting = toastStop("Stopping: waiting for the request in flight.");
  try {
    if (await running) {
      toastStop(`Too late to stop. ${done() || "The request was carried out"}.`);
      return true;
    }
  } catch (error) {
    if (!isAbort(error)) {
      if (parent) throw error;
      // A change whose request failed may have been made, so this does not say that none was.
      toastStop(["Stopped", done(), message(error)].filter(Boolean).join(". "));
      return false;
    }
  } finally {
    waiting.remove();
  }
  toastStop(`Stopped. ${done() || "Nothing was changed"}.`);
  return false;
}

/**
 * Asks before running `action`.
 * @param {Lifetime & {title: string, body: Child, submit: string, danger?: boolean,
 *   action: (work: Work) => unknown}} options `submit` is the label of the confirming button.
 * @returns {Promise<boolean>} Whether the action ran and succeeded.
 */
export function confirmDialog({ body, action, ...options }) {
  return formDialog({ ...options, intro: body, fields: [], onSubmit: (_, work) => action(work) });
}

/** Closes every dialog, and so stops its work. */
export function closeDialogs() {
  for (const close of closers) close();
}
