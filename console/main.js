// Starts the console: the login page, or the frame if the browser has a session.

import { frame } from "./app/frame.js";
import { login } from "./app/login.js";
import { finishSignIn } from "./app/providers.js";
import { applyTheme } from "./app/theme.js";
import { resumeSession, sessionEvents } from "./lib/api.js";
import { message } from "./lib/format.js";
import { clearToasts } from "./lib/toast.js";
import { banner, errorBanner } from "./lib/ui.js";

const app = /** @type {HTMLElement} */ (document.getElementById("app"));
let signedIn = new AbortController();

/** @param {HTMLElement} [notice] */
function showLogin(notice) {
  signedIn.abort();
  clearToasts();
  login(app, showFrame, notice);
}

function showFrame() {
  signedIn = new AbortController();
  frame(app, signedIn.signal, () => showLogin());
}

function resume() {
  resumeSession().then(
    (resumed) => (resumed ? showFrame() : showLogin()),
    (error) => showLogin(banner("info", message(error))),
  );
}

applyTheme();
sessionEvents.addEventListener("expired", () => {
  showLogin(banner("info", "Your session has ended."));
});
finishSignIn().then(
  (finished) => (finished ? showFrame() : resume()),
  (error) => showLogin(errorBanner(error)),
);
