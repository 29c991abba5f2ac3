// Maps the fragment of the URL to a page.

import { closeDialogs } from "./dialog.js";
import { h } from "./dom.js";
import { empty, errorBanner } from "./ui.js";

/**
 * The context of a page. Every navigation creates a new one.
 * @typedef {object} Page
 * @property {HTMLElement} root The page appends its content here.
 * @property {HTMLElement} notices Holds the banners about failed refreshes, above `root`.
 * @property {Record<string, string>} params The decoded `:name` segments of the route.
 * @property {URLSearchParams} query
 * @property {AbortSignal} signal Aborted when the user leaves the page.
 * @property {(title: string) => void} setTitle Sets the title of the browser tab.
 */

/**
 * @typedef {object} Route
 * @property {string} path For example `/buckets/:bucket`.
 * @property {string} title
 * @property {(page: Page) => unknown} render
 */

/**
 * The address of a page, for a link or for `navigate`. Empty parameters are omitted.
 * @param {string[]} segments
 * @param {Record<string, string | undefined>} [query]
 */
export function href(segments, query = {}) {
  const search = new URLSearchParams();
  for (const [name, value] of Object.entries(query)) if (value) search.set(name, value);
  return `#/${segments.map(encodeURIComponent).join("/")}${search.size > 0 ? `?${search}` : ""}`;
}

/** @param {string} address A result of `href`. */
export function navigate(address) {
  location.hash = address;
}

/**
 * Shows the page for the current address in `outlet`, and follows changes until `signal` aborts.
 * An empty address leads to `home`.
 * @param {{outlet: HTMLElement, routes: Route[], home: string, signal: AbortSignal}} options
 * @param {(section: string) => void} onChange Receives the first segment of each address.
 */
export function startRouter({ outlet, routes, home, signal }, onChange) {
  let current = new AbortController();
  const leave = () => {
    current.abort();
    closeDialogs();
  };
  const show = async () => {
    leave();
    current = new AbortController();
    if (/^#?\/?$/.test(location.hash)) history.replaceState(null, "", home);
    const [path = "", ...search] = location.hash.replace(/^#\/?/, "").split("?");
    const segments = path.split("/");
    /** @type {Page} */
    const page = {
      root: h("div", { class: "page" }),
      notices: h("div", { class: "notices slot" }),
      params: {},
      query: new URLSearchParams(search.join("?")),
      signal: current.signal,
      setTitle: (title) => (document.title = `${title} · Enfilade`),
    };
    outlet.replaceChildren(page.notices, page.root);
    outlet.focus({ preventScroll: true });
    scrollTo(0, 0);
    onChange(segments[0] ?? "");
    try {
      await open(routes, segments, page);
    } catch (error) {
      page.notices.append(errorBanner(error));
    }
  };
  addEventListener("hashchange", show, { signal });
  signal.addEventListener("abort", leave);
  show();
}

/**
 * @param {Route[]} routes
 * @param {string[]} segments
 * @param {Page} page
 */
async function open(routes, segments, page) {
  for (const route of routes) {
    const parts = route.path.slice(1).split("/");
    if (parts.length !== segments.length) continue;
    if (!parts.every((part, i) => part.startsWith(":") || part === segments[i])) continue;
    parts.forEach((part, i) => {
      if (part.startsWith(":")) page.params[part.slice(1)] = decodeURIComponent(segments[i] ?? "");
    });
    page.setTitle(route.title);
    await route.render(page);
    return;
  }
  page.setTitle("Page not found");
  page.root.append(empty("Page not found", h("a", { href: "#/" }, "Go to the start page")));
}
