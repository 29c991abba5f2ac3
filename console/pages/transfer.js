// Uploads one file, in parts if it is large. The browser streams each part from the disk.

import { element, hasStatus, send } from "./s3.js";

/** @import { Options, Target } from "./s3.js" */

/**
 * @typedef {object} Transfer
 * @property {Target} target
 * @property {File} file
 * @property {boolean} replace Whether an existing object may be overwritten.
 * @property {AbortSignal} signal
 * @property {(bytes: number) => void} onProgress
 */

const PART_BYTES = 16 << 20;
const PARTS_MAX = 10_000;
const PARTS_AT_ONCE = 2;
const ATTEMPTS = 4;

/**
 * Stores the file. Returns `false`, and changes nothing, if the key exists and may not be replaced.
 * @param {Transfer} transfer
 */
export async function upload(transfer) {
  const { target, file, replace, signal, onProgress } = transfer;
  // The condition below decides; this check only avoids sending the data in vain.
  if (!replace && (await send("HEAD", target, { signal }).catch(() => null))) return false;
  const type = { "content-type": file.type || "application/octet-stream" };
  /** @type {Record<string, string>} */
  const condition = replace ? {} : { "if-none-match": "*" };
  try {
    if (file.size > PART_BYTES) await uploadParts(transfer, type, condition);
    else await put(target, { body: file, headers: { ...type, ...condition }, signal, onProgress });
    return true;
  } catch (error) {
    if (hasStatus(error, 412)) return false;
    throw error;
  }
}

/**
 * @param {Transfer} transfer
 * @param {Record<string, string>} type
 * @param {Record<string, string>} condition
 */
async function uploadParts({ target, file, signal: cancelled, onProgress }, type, condition) {
  const failed = new AbortController();
  const signal = AbortSignal.any([cancelled, failed.signal]);
  // Both POST responses repeat the key, so they need not be well-formed XML.
  const created = await send("POST", target, { query: { uploads: "" }, headers: type, signal });
  const upload = { uploadId: result(created, /<UploadId>([^<]+)</) };
  const size = Math.max(PART_BYTES, Math.ceil(file.size / PARTS_MAX));
  /** @type {string[]} */
  const parts = [];
  let next = 0;
  let sent = 0;
  const work = async () => {
    while (next * size < file.size) {
      const number = ++next;
      let counted = 0;
      const response = await put(target, {
        query: { ...upload, partNumber: `${number}` },
        body: file.slice((number - 1) * size, number * size),
        signal,
        onProgress: (bytes) => {
          onProgress((sent += bytes - counted));
          counted = bytes;
        },
      });
      const etag = element("ETag", response.getResponseHeader("etag") ?? "");
      parts[number - 1] = `<Part>${element("PartNumber", number)}${etag}</Part>`;
    }
  };
  try {
    await Promise.all(Array.from({ length: PARTS_AT_ONCE }, work));
    const body = `<CompleteMultipartUpload>${parts.join("")}</CompleteMultipartUpload>`;
    const done = await send("POST", target, { query: upload, headers: condition, body, signal });
    result(done, /<ETag>([^<]+)</);
  } catch (error) {
    failed.abort();
    // The first error is the one to report. An upload that remains is listed in the bucket's usage.
    await send("DELETE", target, { query: upload }).catch(() => null);
    throw error;
  }
}

/**
 * The first group of a pattern that a successful response must match.
 * @param {XMLHttpRequest} response
 * @param {RegExp} pattern
 */
function result(response, pattern) {
  const found = pattern.exec(response.responseText)?.[1];
  if (!found) throw new Error("the server's response is incomplete");
  return found;
}

/**
 * Sends a PUT, and repeats it after a temporary failure.
 * @param {Target} target
 * @param {Options} options
 */
async function put(target, options) {
  for (let attempt = 1; ; attempt++) {
    try {
      return await send("PUT", target, options);
    } catch (error) {
      if (attempt > 1 && hasStatus(error, 412)) {
        const text = "the name is now in use: an earlier attempt may have stored this file";
        throw new Error(text, { cause: error });
      }
      if (attempt === ATTEMPTS || !hasStatus(error, 0, 500, 502, 503, 504)) throw error;
      options.signal?.throwIfAborted();
      await new Promise((resolve) => setTimeout(resolve, 500 * 2 ** attempt));
    }
  }
}
