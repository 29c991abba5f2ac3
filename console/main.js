// Starts the console: the login page, or the frame if the browser has a session.

import { frame } from "./app/frame.js";
import { login } from "./app/login.js";
import { applyTheme } from "./app/theme.js";
import { resumeSession, sessionEvents } from "./lib/api.js";
import { message } from "./lib/format.js";
import { clearToasts } from "./lib/toast.js";

const app = /** @type {HTMLElement} */ (document.getElementById("app"));
let signedIn = new AbortController();

/** @param {string} [notice] */
function showLogin(notice) {
  signedIn.abort();
  clearToasts();
  login(app, showFrame, notice);
}

function showFrame() {
  signedIn = new AbortController();
  frame(app, signedIn.signal, () => showLogin());
}

applyTheme();
sessionEvents.addEventListener("expired", () => showLogin("Your session has ended."));
resumeSession().then(
  (resumed) => (resumed ? showFrame() : showLogin()),
  (error) => showLogin(message(error)),
);
