// Sends S3 requests through the console's proxy. Buckets and keys travel in the query, because a
// browser would normalise `..` in a path.

import { ApiError, csrfHeaders, expireSession } from "../lib/api.js";

/**
 * A bucket, or an object in it.
 * @typedef {{bucket?: string, key?: string, versionId?: string}} Target
 */

/**
 * @typedef {object} Options
 * @property {Record<string, string | undefined>} [query]
 * @property {Record<string, string>} [headers]
 * @property {Blob | string} [body]
 * @property {AbortSignal} [signal] Once it is aborted, the request is not sent. A read or a part
 *   in flight is abandoned. A change that the server may have whole is awaited for its outcome.
 * @property {(bytes: number) => void} [onProgress] Receives the number of bytes sent so far.
 */

/**
 * An entry of a listing.
 * @typedef {object} Entry
 * @property {"folder" | "object" | "marker"} kind A marker is a delete marker.
 * @property {string} key
 * @property {string} [versionId] Only in a listing of versions.
 * @property {boolean} latest
 * @property {number} size
 * @property {string} modified
 * @property {string} storageClass
 */

/** @typedef {Record<string, string>} Cursor The query parameters that select a page. */
/** @typedef {{entries: Entry[], next: Cursor | null}} Listing */

/**
 * The URL of a request. Following it as a link downloads the object.
 * @param {Target} target
 * @param {Options["query"]} [query]
 */
export function address({ bucket, key, versionId }, query) {
  const pairs = Object.entries({ bucket, key, versionId, ...query }).flatMap(([name, value]) =>
    value === undefined ? [] : `${name}=${encodeURIComponent(value)}`,
  );
  return `/console/api/s3?${pairs.join("&")}`;
}

/**
 * Sends a request, and rejects unless it succeeds. The error's `cause` is the S3 error code.
 * Unlike `fetch`, XMLHttpRequest reports the progress of an upload, and parses XML under the
 * console's content security policy.
 * @param {string} method
 * @param {Target} target
 * @param {Options} [options]
 * @returns {Promise<XMLHttpRequest>}
 */
export async function send(method, target, { query, headers, body, signal, onProgress } = {}) {
  signal?.throwIfAborted();
  const request = new XMLHttpRequest();
  request.open(method, address(target, query));
  request.overrideMimeType("text/xml");
  for (const [name, value] of Object.entries({ ...headers, ...csrfHeaders() })) {
    request.setRequestHeader(name, value);
  }
  let isAbandoned = false;
  const abandon = () => {
    isAbandoned = true;
    request.abort();
  };
  request.upload.onprogress = ({ loaded, total }) => {
    // Only a new event proves that the body is incomplete: the previous one may be out of date.
    if (signal?.aborted && loaded < total) abandon();
    else onProgress?.(loaded);
  };
  const isHarmless = method === "GET" || method === "HEAD" || query?.partNumber !== undefined;
  if (isHarmless) signal?.addEventListener("abort", abandon);
  await new Promise((resolve) => {
    request.onloadend = resolve;
    request.send(body);
  });
  signal?.removeEventListener("abort", abandon);
  if (isAbandoned) throw signal?.reason;
  if (request.status === 401) expireSession();
  // A slow copy or completion reports its failure in the body of a 200 response.
  const failed = xml(request)?.localName === "Error";
  if (failed || request.status < 200 || request.status > 299) {
    throw new ApiError(cause(request), request.status, { cause: text(xml(request), "Code") });
  }
  return request;
}

/**
 * Sends a request, and returns the root element of the response.
 * @param {string} method
 * @param {Target} target
 * @param {Options} [options]
 */
export async function query(method, target, options) {
  const root = xml(await send(method, target, options));
  if (!root) throw new Error("the server's response is not valid XML");
  return root;
}

/**
 * The root element of the response. Other bodies are not parsed, because Chromium's report of a
 * syntax error violates the content security policy. That includes a response that names a key with
 * a character that XML forbids, which is the only use of hexadecimal references besides `&#xd;`.
 * @param {XMLHttpRequest} request
 */
export function xml(request) {
  const isXml = request.responseText.startsWith("<") && !/&#x(?!d;)/.test(request.responseText);
  return isXml ? request.responseXML?.documentElement : undefined;
}

/** @param {XMLHttpRequest} request */
function cause(request) {
  if (request.status === 0) return "the connection to the server failed";
  if (request.getResponseHeader("content-type")?.startsWith("application/json")) {
    if (request.responseText) return `${JSON.parse(request.responseText).error}`;
  }
  const root = xml(request);
  if (request.status === 403) {
    const reason = text(root, "Message").replace(/^Access Denied[.:]? ?/i, "");
    return `access denied: ${reason || "your policies do not allow this request"}`;
  }
  const explained = text(root, "Message") || text(root, "Code");
  return explained || `the server responded with status ${request.status}`;
}

/**
 * The text of the first descendant with this name, or an empty string.
 * @param {Element | undefined} root
 * @param {string} name
 */
export function text(root, name) {
  return root?.getElementsByTagName(name)[0]?.textContent ?? "";
}

/**
 * The XML of an element that contains text.
 * @param {string} name
 * @param {string | number} value
 */
export function element(name, value) {
  const escaped = `${value}`.replace(/[<>&\r]/g, (character) => `&#${character.charCodeAt(0)};`);
  return `<${name}>${escaped}</${name}>`;
}

/**
 * The XML of an element that contains other elements.
 * @param {string} name
 * @param {string[]} children Their XML.
 */
export function parent(name, ...children) {
  return `<${name}>${children.join("")}</${name}>`;
}

/**
 * Lists one page of objects or versions.
 * @param {object} scope
 * @param {string} scope.bucket
 * @param {string} scope.prefix
 * @param {number} scope.limit
 * @param {boolean} [scope.folders] Groups the keys at the next slash.
 * @param {boolean} [scope.versions]
 * @param {Cursor} cursor
 * @param {AbortSignal} signal
 * @returns {Promise<Listing>}
 */
export async function list({ bucket, prefix, limit, folders, versions }, cursor, signal) {
  const parameters = {
    ...(versions ? { versions: "" } : { "list-type": "2" }),
    prefix,
    delimiter: folders ? "/" : undefined,
    "max-keys": `${limit}`,
    "encoding-type": "url",
    ...cursor,
  };
  const root = await query("GET", { bucket }, { query: parameters, signal });
  const entries = [...root.children].flatMap(entry);
  if (text(root, "IsTruncated") !== "true") return { entries, next: null };
  if (!versions) {
    return { entries, next: { "continuation-token": text(root, "NextContinuationToken") } };
  }
  /** @type {Cursor} */
  const next = { "key-marker": decodeURIComponent(text(root, "NextKeyMarker")) };
  const version = text(root, "NextVersionIdMarker");
  if (version) next["version-id-marker"] = version;
  return { entries, next };
}

/** @type {Record<string, Entry["kind"]>} */
const KINDS = {
  CommonPrefixes: "folder",
  Contents: "object",
  Version: "object",
  DeleteMarker: "marker",
};

/**
 * @param {Element} node
 * @returns {Entry | []}
 */
function entry(node) {
  const kind = KINDS[node.localName];
  if (!kind) return [];
  return {
    kind,
    key: decodeURIComponent(text(node, kind === "folder" ? "Prefix" : "Key")),
    versionId: text(node, "VersionId") || undefined,
    latest: text(node, "IsLatest") !== "false",
    size: Number(text(node, "Size")),
    modified: text(node, "LastModified"),
    storageClass: text(node, "StorageClass"),
  };
}

/**
 * The versioning state of a bucket: `Enabled`, `Suspended`, an empty string if it never had
 * versions, or `null` if the state cannot be read.
 * @param {string} bucket
 * @param {AbortSignal} signal
 */
export function versioning(bucket, signal) {
  return query("GET", { bucket }, { query: { versioning: "" }, signal }).then(
    (root) => text(root, "Status"),
    () => null,
  );
}

/**
 * Whether `error` is a response with one of these statuses.
 * @param {unknown} error
 * @param {number[]} statuses
 */
export function hasStatus(error, ...statuses) {
  return error instanceof ApiError && statuses.includes(error.status);
}
