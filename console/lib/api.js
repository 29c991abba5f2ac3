// The client of the admin API, and the session that authenticates it.

import { recall, remember } from "./storage.js";

/**
 * @typedef {object} Session
 * @property {string} access_key
 * @property {string} arn
 * @property {string} csrf_token
 * @property {boolean} admin_read
 * @property {boolean} admin_write
 * @property {string | null} objects_unavailable Why this process cannot serve objects.
 */

/** An isolated process takes 15 seconds to report its status. */
const TIMEOUT_MS = 30_000;

/** @type {Session | null} */
let current = null;

/** Dispatches `expired` when the server no longer accepts the session. */
export const sessionEvents = new EventTarget();

/** A failed request. `status` is 0 if the server did not respond. */
export class ApiError extends Error {
  /**
   * @param {string} message
   * @param {number} status
   * @param {ErrorOptions} [options]
   */
  constructor(message, status, options) {
    super(message, options);
    this.status = status;
  }
}

/** The session of the user who is signed in. */
export function session() {
  if (!current) throw new ApiError("you are signed out", 401);
  return current;
}

/** Why the user cannot change the cluster, or `false`. Pass it as `disabled` to a control. */
export function readOnly() {
  return !current?.admin_write && "Requires the admin:Write permission";
}

/** The headers that every request must carry. The cookie is not valid without them. */
export function csrfHeaders() {
  return { "x-enfilade-csrf": current?.csrf_token ?? recall("csrf") ?? "none" };
}

/** Returns to the login page. Call it when a request made without this module gets 401. */
export function expireSession() {
  if (!current) return;
  current = null;
  sessionEvents.dispatchEvent(new Event("expired"));
}

/**
 * Sends a JSON request and returns the JSON response, or `null` if it is empty.
 * @param {"GET" | "POST"} method
 * @param {string} url
 * @param {unknown} [body]
 * @param {AbortSignal} [signal]
 * @returns {Promise<any>}
 * @throws {ApiError}
 */
export async function request(method, url, body, signal) {
  const sentIn = current;
  const timeout = method === "GET" ? AbortSignal.timeout(TIMEOUT_MS) : undefined;
  let response, text;
  try {
    response = await fetch(url, {
      method,
      headers: { ...csrfHeaders(), "content-type": "application/json" },
      body: body === undefined ? null : JSON.stringify(body),
      signal: AbortSignal.any([signal, timeout].filter((one) => one !== undefined)),
      cache: "no-store",
    });
    text = await response.text();
  } catch (error) {
    if (signal?.aborted) throw error;
    throw new ApiError(`the server at ${location.host} does not respond`, 0);
  }
  if (response.ok) return text ? JSON.parse(text) : null;
  if (response.status === 401 && sentIn === current) expireSession();
  throw new ApiError(errorText(text) ?? `the server returned ${response.status}`, response.status);
}

/** @param {string} body */
function errorText(body) {
  try {
    return /** @type {string | undefined} */ (JSON.parse(body).error);
  } catch {
    return undefined;
  }
}

/**
 * A template tag that encodes each value as one segment: path`/users/${name}/enable`.
 * @param {TemplateStringsArray} parts
 * @param {(string | number)[]} values
 */
export function path(parts, ...values) {
  // A browser resolves these two segments, even when encoded, and would call another route.
  if (values.includes(".") || values.includes("..")) {
    throw new Error('a browser cannot address the names "." and "..": use the command line');
  }
  return String.raw({ raw: parts }, ...values.map(encodeURIComponent));
}

/**
 * Reads from the admin API.
 * @param {string} route Relative to `/admin/v1`.
 * @param {AbortSignal} [signal]
 */
export function get(route, signal) {
  return request("GET", `/admin/v1${route}`, undefined, signal);
}

/**
 * Posts to the admin API.
 * @param {string} route Relative to `/admin/v1`.
 * @param {unknown} [body]
 * @param {AbortSignal} [signal] Abandons the request, so pass it only if that changes nothing.
 */
export function post(route, body = {}, signal) {
  return request("POST", `/admin/v1${route}`, body, signal);
}

/** Resumes the session of the browser's cookie. Returns whether there is one. */
export async function resumeSession() {
  try {
    current = await request("GET", "/console/api/session");
    return true;
  } catch (error) {
    if (error instanceof ApiError && error.status === 401) return false;
    throw error;
  }
}

/**
 * @param {object} credentials A key, or for `oidc/finish` the answer of a provider.
 * @param {"session" | "oidc/finish"} [route]
 */
export async function signIn(credentials, route = "session") {
  current = await request("POST", `/console/api/${route}`, credentials);
  remember("csrf", current?.csrf_token);
}

export async function signOut() {
  await request("POST", "/console/api/logout");
  remember("csrf", "");
  current = null;
}
