// Starts the console: the login page, or the frame if the browser has a session.

import { frame } from "./app/frame.js";
import { login } from "./app/login.js";
import { finishSignIn } from "./app/providers.js";
import { applyTheme } from "./app/theme.js";
import { resumeSession, sessionEvents, signOut } from "./lib/api.js";
import { closeDialogs } from "./lib/dialog.js";
import { message } from "./lib/format.js";
import { clearToasts, clearToastsExceptStops } from "./lib/toast.js";
import { banner, errorBanner } from "./lib/ui.js";
import { endUploads } from "./pages/uploads.js";

/** Aborting a multipart upload needs the session, but a request that hangs must not keep it. */
const SIGN_OUT_WAIT_MS = 3000;

const app = /** @type {HTMLElement} */ (document.getElementById("app"));
let signedIn = new AbortController();

/** @param {HTMLElement} [notice] */
function showLogin(notice) {
  signedIn.abort();
  endUploads();
  clearToastsExceptStops();
  login(app, showFrame, notice);
}

function showFrame() {
  signedIn = new AbortController();
  clearToasts();
  frame(app, signedIn.signal, endSession);
}

async function endSession() {
  closeDialogs();
  const deadline = new Promise((resolve) => setTimeout(resolve, SIGN_OUT_WAIT_MS));
  await Promise.race([endUploads(), deadline]);
  await signOut();
  showLogin();
}

function resume() {
  resumeSession().then(
    (resumed) => (resumed ? showFrame() : showLogin()),
    (error) => showLogin(banner("info", message(error))),
  );
}

applyTheme();
// A browser can freeze the page that the user leaves, and resume it after Forward.
addEventListener("pagehide", closeDialogs);
sessionEvents.addEventListener("expired", () => {
  showLogin(banner("info", "Your session has ended."));
});
finishSignIn().then(
  (finished) => (finished ? showFrame() : resume()),
  (error) => showLogin(errorBanner(error)),
);
