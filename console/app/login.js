// The login page.

import { signIn } from "../lib/api.js";
import { h, patch } from "../lib/dom.js";
import { form } from "../lib/form.js";
import { banner, button, errorBanner } from "../lib/ui.js";
import { beginSignIn, providers } from "./providers.js";

/** @import { Field } from "../lib/form.js" */

/** @type {Field[]} */
const FIELDS = [
  {
    name: "access_key",
    label: "Access key",
    required: true,
    attributes: { autocomplete: "username", autocapitalize: "none" },
  },
  {
    name: "secret_key",
    label: "Secret key",
    type: "password",
    required: true,
    attributes: { autocomplete: "current-password" },
  },
  {
    name: "session_token",
    label: "Session token",
    type: "password",
    placeholder: "Only for temporary credentials",
  },
];

/**
 * Replaces the content of `app` with the login page.
 * @param {HTMLElement} app
 * @param {() => void} onSignedIn
 * @param {HTMLElement} [notice]
 */
export function login(app, onSignedIn, notice) {
  /** @param {Record<string, string>} values */
  const onSubmit = async ({ access_key = "", secret_key = "", session_token }) => {
    const token = session_token?.trim() || undefined;
    await signIn({ access_key: access_key.trim(), secret_key, session_token: token });
    onSignedIn();
  };
  const notices = h("div", { class: "slot" }, notice);
  const choices = h("div", { class: "stack slot" });
  /** @param {string} name */
  const choice = (name) => {
    const begin = () => beginSignIn(name).catch((error) => patch(notices, errorBanner(error)));
    return h("div", { class: "actions" }, button(`Sign in with ${name}`, begin));
  };
  providers().then((names) => patch(choices, names.map(choice)));
  const panel = h(
    "div",
    { class: "card card-body stack" },
    h("h1", null, "Sign in"),
    notices,
    form({ fields: FIELDS, submit: "Sign in", onSubmit }),
    choices,
  );
  const warning = "This connection is not encrypted. Your secret key is sent as plain text.";
  document.title = "Sign in · Enfilade";
  app.replaceChildren(
    h("main", { class: "login" }, brand(), panel, !isSecureContext && banner("warn", warning)),
  );
  panel.querySelector("input")?.focus();
}

/** The product's mark and name. */
export function brand() {
  return h("div", { class: "brand" }, h("img", { src: "icon.svg", alt: "" }), "Enfilade");
}
