// The navigation and the area that holds the current page.

import { session } from "../lib/api.js";
import { h, patch } from "../lib/dom.js";
import { icon } from "../lib/icons.js";
import { href, startRouter } from "../lib/router.js";
import { button } from "../lib/ui.js";
import { brand } from "./login.js";
import { NAVIGATION, ROUTES } from "./routes.js";
import { toggleTheme } from "./theme.js";

/**
 * Replaces the content of `app` with the frame, and shows pages until `signal` aborts.
 * @param {HTMLElement} app
 * @param {AbortSignal} signal
 * @param {() => Promise<void>} signOut
 */
export function frame(app, signal, signOut) {
  const nav = h("nav", { "aria-label": "Pages" });
  const main = h("main", { tabindex: -1 });
  const skip = { class: "button skip", type: "button", onclick: () => main.focus() };
  app.replaceChildren(
    h(
      "div",
      { class: "frame" },
      h("button", skip, "Skip to content"),
      h("aside", { class: "sidebar" }, brand(), nav, account(signOut)),
      main,
    ),
  );
  const home = href([session().admin_read ? "overview" : "buckets"]);
  startRouter({ outlet: main, routes: ROUTES, home, signal }, (section) => {
    patch(nav, links(section));
  });
}

/** @param {string} section */
function links(section) {
  return Object.entries(NAVIGATION).map(([group, entries]) => [
    h("div", { class: "nav-group" }, group),
    entries.map((link) => {
      const attributes =
        link.admin && !session().admin_read
          ? { role: "link", "aria-disabled": "true", title: "Requires the admin:Read permission" }
          : { href: href(link.sections.slice(0, 1)) };
      const current = link.sections.includes(section) && "page";
      return h("a", { ...attributes, "aria-current": current }, icon(link.icon), link.label);
    }),
  ]);
}

/** @param {() => Promise<void>} signOut */
function account(signOut) {
  const { arn, access_key, admin_read, admin_write } = session();
  const name = arn.includes("/") ? arn.slice(arn.lastIndexOf("/") + 1) : access_key;
  const role = admin_write ? "Administrator" : admin_read ? "Read-only operator" : "Bucket user";
  return h(
    "div",
    { class: "account" },
    h("div", { class: "who", title: arn }, h("strong", null, name), h("small", null, role)),
    button("", toggleTheme, { kind: "quiet", icon: "moon", name: "Switch theme" }),
    button("", signOut, { kind: "quiet", icon: "logout", name: "Sign out" }),
  );
}
