// The queue of uploads. It keeps running while the user visits other pages.

import { confirmDialog } from "../lib/dialog.js";
import { h, patch } from "../lib/dom.js";
import { bytes, count, message, plural } from "../lib/format.js";
import { toastError, toastStop } from "../lib/toast.js";
import { badge, button, card, progress } from "../lib/ui.js";
import { literal, rowButton } from "./common.js";
import { upload } from "./transfer.js";

/**
 * @typedef {object} Item
 * @property {number} id
 * @property {string} bucket
 * @property {string} key
 * @property {File} file
 * @property {"waiting" | "running" | "exists" | "failed"} state
 * @property {boolean} replace
 * @property {number} sent
 * @property {AbortController} [stop]
 * @property {Promise<boolean>} [outcome] Whether the latest attempt stored the file.
 * @property {string} [error]
 */

const FILES_AT_ONCE = 2;
const ROWS_MAX = 6;
const REDRAW_MS = 200;

/** @type {Set<Item>} The uploads that have not succeeded. */
const items = new Set();
const events = new EventTarget();
let nextId = 0;
let running = 0;
let stored = 0;
let timer = 0;
/** @type {AbortSignal | undefined} Aborted while no page shows the queue. */
let watched;

addEventListener("beforeunload", (event) => running > 0 && event.preventDefault());

/**
 * Queues files for a folder.
 * @param {string} bucket
 * @param {string} prefix
 * @param {Iterable<File>} files
 */
export function enqueue(bucket, prefix, files) {
  for (const file of files) {
    const key = prefix + (file.webkitRelativePath || file.name);
    items.add({ id: nextId++, bucket, key, file, state: "waiting", replace: false, sent: 0 });
  }
  advance();
}

/**
 * A panel that shows the queue until `signal` aborts.
 * @param {AbortSignal} signal
 * @param {() => unknown} onIdle Runs when the queue has stored files and has no more to send.
 */
export function uploadPanel(signal, onIdle) {
  const panel = h("div", { class: "slot" });
  watched = signal;
  let reported = stored;
  const draw = () => {
    patch(panel, (items.size > 0 || stored > 0) && summary());
    if (running > 0) return;
    if (stored > reported) onIdle();
    reported = stored;
  };
  events.addEventListener("change", draw, { signal });
  draw();
  return panel;
}

/** Stops and forgets all uploads, so that they never continue, or show, in another session. */
export async function endUploads() {
  if (isUploading()) await cancelAll();
  else items.clear();
  stored = 0;
  changed();
}

function isUploading() {
  return [...items].some(({ state }) => state === "running" || state === "waiting");
}

/** Starts waiting uploads. */
function advance() {
  for (const item of items) {
    if (running >= FILES_AT_ONCE) break;
    if (item.state === "waiting") item.outcome = run(item);
  }
  changed();
}

/** @param {Item} item */
async function run(item) {
  running++;
  item.state = "running";
  item.sent = 0;
  item.stop = new AbortController();
  /** @param {number} sent */
  const onProgress = (sent) => {
    item.sent = sent;
    changed();
  };
  const { bucket, key, file, replace, stop } = item;
  let isStored = false;
  try {
    const target = { bucket, key };
    isStored = await upload({ target, file, replace, signal: stop.signal, onProgress });
    if (isStored) {
      items.delete(item);
      stored++;
    } else {
      item.state = "exists";
    }
  } catch (error) {
    item.state = "failed";
    item.error = message(error);
  }
  running--;
  advance();
  if (running === 0 && items.size > 0 && watched?.aborted) {
    toastError(`${plural(items.size, "upload")} did not finish: open a bucket to see why`);
  }
  return isStored;
}

function changed() {
  timer ||= setTimeout(() => {
    timer = 0;
    events.dispatchEvent(new Event("change"));
  }, REDRAW_MS);
}

/**
 * Stops uploads, and waits for their requests in flight.
 * @param {Item[]} chosen
 * @returns {Promise<number>} How many of them were stored all the same.
 */
async function drop(chosen) {
  for (const item of chosen) {
    item.stop?.abort();
    items.delete(item);
  }
  changed();
  const outcomes = await Promise.all(chosen.map(({ outcome }) => outcome));
  return outcomes.filter(Boolean).length;
}

/** @param {Item} item */
async function cancel(item) {
  if ((await drop([item])) > 0) toastStop(`Too late to stop. Uploaded ${item.key}.`);
}

async function cancelAll() {
  const before = stored;
  const total = before + items.size;
  const waiting = toastStop("Stopping: waiting for the uploads in flight.");
  const uploaded = before + (await drop([...items]));
  waiting.remove();
  toastStop(`Stopped. Uploaded ${count(uploaded)} of ${plural(total, "file")}.`);
}

/**
 * Once the server has all the data, it stores the object even if the browser stops waiting.
 * @param {Item} item
 */
function canCancel(item) {
  return item.state !== "running" || item.sent < item.file.size;
}

/** @param {Item[]} chosen */
function retry(chosen) {
  for (const item of chosen) {
    if (item.state === "failed") item.state = "waiting";
  }
  advance();
}

/** @param {Item[]} chosen Uploads that found their key in use. */
function overwrite(chosen) {
  return confirmDialog({
    title: `Replace ${plural(chosen.length, "object")}?`,
    body: "The current contents are lost, unless the bucket keeps versions.",
    submit: "Replace",
    danger: true,
    action: () => {
      for (const item of chosen.filter(({ state }) => state === "exists")) {
        item.replace = true;
        item.state = "waiting";
      }
      advance();
    },
  });
}

function summary() {
  /** @param {Item["state"]} state */
  const having = (state) => [...items].filter((item) => item.state === state);
  const [existing, failed] = [having("exists"), having("failed")];
  const ordered = [...having("running"), ...failed, ...existing, ...having("waiting")];
  const small = { small: true };
  const actions = [
    h("span", { class: "muted", role: "status" }, `${plural(stored, "file")} uploaded`),
    existing.length > 1 &&
      button(`Replace all ${existing.length}`, () => overwrite(existing), small),
    failed.length > 1 && button(`Retry all ${failed.length}`, () => retry(failed), small),
    isUploading() ? button("Cancel all", cancelAll, small) : button("Clear", endUploads, small),
  ];
  const more = ordered.length - ROWS_MAX;
  return card(
    { title: "Uploads", actions, flush: true },
    h("ul", { class: "uploads" }, ordered.slice(0, ROWS_MAX).map(row)),
    more > 0 && h("div", { class: "pager muted" }, `and ${count(more)} more`),
  );
}

/** @param {Item} item */
function row(item) {
  const { key, file, state, sent } = item;
  const finishing = !canCancel(item) && "The server is storing the object";
  const status = {
    waiting: () => badge("Waiting"),
    running: () => progress(sent / (file.size || 1), `Upload of ${key}`),
    exists: () => badge("An object with this name exists", "warn"),
    failed: () => h("span", { class: "failure", role: "alert" }, item.error),
  };
  return h(
    "li",
    { key: item.id },
    literal(`${item.bucket}/${key}`),
    h("div", null, status[state]()),
    h("span", { class: "muted" }, state === "running" && `${bytes(sent)} of `, bytes(file.size)),
    h(
      "div",
      { class: "actions" },
      state === "exists" && rowButton("Replace", key, false, () => overwrite([item])),
      state === "failed" && rowButton("Retry", key, false, () => retry([item])),
      rowButton(state === "exists" ? "Skip" : "Cancel", key, finishing, () => cancel(item)),
    ),
  );
}
