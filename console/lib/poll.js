// Keeps the content of a page current.

import { ApiError } from "./api.js";
import { h, patch } from "./dom.js";
import { message, time } from "./format.js";
import { banner } from "./ui.js";

/** @import { Page } from "./router.js" */

/**
 * Runs `load` now, and again `seconds` after each run while the tab is visible. After a failure,
 * the page keeps its content, below a banner that gives the cause and the time of the data.
 * @param {Pick<Page, "notices" | "signal">} page
 * @param {() => Promise<unknown>} load Fetches and draws.
 * @param {number} [seconds] `Infinity` loads only on demand.
 * @returns {() => Promise<void>} Loads again at once. It never rejects.
 */
export function poll({ notices, signal }, load, seconds = 5) {
  const notice = h("div", { class: "slot" });
  notices.append(notice);
  let loadedAt = 0;
  let timer = 0;
  let queue = Promise.resolve();

  async function run() {
    clearTimeout(timer);
    if (signal.aborted) return;
    try {
      await load();
      loadedAt = Date.now();
      patch(notice);
    } catch (error) {
      if (signal.aborted) return;
      patch(notice, failure(error, loadedAt, refresh));
      if (error instanceof ApiError && error.status === 403) return;
    }
    if (Number.isFinite(seconds)) timer = setTimeout(whenVisible, seconds * 1000);
  }

  function whenVisible() {
    if (!document.hidden) refresh();
    else document.addEventListener("visibilitychange", whenVisible, { once: true, signal });
  }

  // Runs never overlap, so an older response cannot replace a newer one.
  function refresh() {
    return (queue = queue.then(run));
  }

  refresh();
  return refresh;
}

/**
 * @param {unknown} error
 * @param {number} loadedAt
 * @param {() => unknown} onclick
 */
function failure(error, loadedAt, onclick) {
  const title = loadedAt ? `Showing data from ${time(loadedAt)}.` : "Cannot load this data.";
  return banner(
    loadedAt ? "warn" : "bad",
    h("strong", null, title),
    ` ${message(error).replace(/\.?$/, ".")} `,
    h("button", { type: "button", class: "link", onclick }, "Retry"),
  );
}
