// Shows images, and plays video and audio. An object only ever becomes the source of an `img`,
// `video` or `audio` element, none of which runs a script.

import { post } from "../lib/api.js";
import { dialog } from "../lib/dialog.js";
import { h } from "../lib/dom.js";
import { bytes } from "../lib/format.js";
import { icon } from "../lib/icons.js";
import { banner, button, card } from "../lib/ui.js";
import { literal } from "./common.js";
import { address } from "./s3.js";

/** @import { Version } from "./object-actions.js" */

/** @typedef {"img" | "video" | "audio"} Kind */

/**
 * The fields of a search result that decide about a preview.
 * @typedef {object} Media
 * @property {string} key
 * @property {number} size
 * @property {string} [location] Absent if it is unknown.
 * @property {string} [content_type]
 * @property {{type?: string}} [file]
 */

/** A preview is the whole image, which the browser scales. A larger one waits for a click. */
const IMAGE_BYTES_MAX = 16 << 20;

/**
 * The media types and the extensions of each kind. Images are raster formats, which a browser
 * recognises by their content.
 * @type {[Kind, RegExp, RegExp][]}
 */
const KINDS = [
  ["img", /^image\/(avif|bmp|gif|jpeg|png|webp)\b/i, /\.(avif|bmp|gif|jpe?g|png|webp)$/i],
  ["video", /^video\//i, /\.(m4v|mkv|mov|mp4|ogv|webm)$/i],
  ["audio", /^audio\//i, /\.(aac|flac|m4a|mp3|oga|ogg|opus|wav)$/i],
];

/**
 * Many clients declare no type, so the extension stands in for a generic one.
 * @param {Media} media
 */
function kindOf({ key, file, content_type: declared }) {
  const type = [file?.type, declared].find((one) => one && !one.includes("/octet-stream"));
  return KINDS.find(([, types, names]) => (type ? types.test(type) : names.test(key)))?.[0];
}

/**
 * Why the object loads only on a click, or `false`.
 * @param {Media} media
 */
function caution(media) {
  const { location, size } = media;
  const cost = "Reading it from a tier can cost money, and can start a recall.";
  if (location === "migrated") return `This object is migrated. ${cost}`;
  if (location !== "local" && location !== "premigrated") return `It may be migrated. ${cost}`;
  return kindOf(media) === "img" && size > IMAGE_BYTES_MAX && "This image is large.";
}

/** @param {Kind} kind */
function verb(kind) {
  return kind === "img" ? "Show" : "Play";
}

/**
 * @param {Kind} kind
 * @param {Version} version
 * @param {boolean} autoplay
 * @param {AbortSignal} signal Ends the download.
 */
function viewer(kind, version, autoplay, signal) {
  const onerror = () => {
    const text =
      "The browser cannot decode this format, or the object cannot be read. " +
      "An archived object must be recalled first.";
    if (!signal.aborted) element.replaceWith(banner("warn", text));
  };
  const own = kind === "img" ? { alt: version.key } : { controls: true, preload: "metadata" };
  const element = h(kind, { ...own, autoplay: autoplay && kind !== "img", onerror });
  element.src = address(version);
  // A player that has left the page would keep its connection, and go on buffering.
  signal.addEventListener("abort", () => {
    element.removeAttribute("src");
    if (element instanceof HTMLMediaElement) element.load();
  });
  return h("div", { class: "viewer" }, element);
}

/**
 * The preview on the page of an object.
 * @param {Version} version
 * @param {AbortSignal} signal
 */
export function previewCard(version, signal) {
  const { bucket, key, versionId } = version;
  const element = h("div", { class: "slot" });
  let shown = new AbortController();
  const clear = () => {
    shown.abort();
    shown = new AbortController();
    element.replaceChildren();
  };
  /** @param {XMLHttpRequest} head The response to a HEAD request for the object. */
  const show = async (head) => {
    // A search finds only current versions, and not every user may search.
    const asked = versionId ? null : post("/search", { bucket, key }, signal).catch(() => null);
    /** @type {Media} */
    const media = (await asked)?.objects[0] ?? {
      key,
      size: Number(head.getResponseHeader("content-length")),
      content_type: head.getResponseHeader("x-enfilade-content-type") ?? "",
    };
    clear();
    const [kind, reason] = [kindOf(media), caution(media)];
    if (!kind || signal.aborted) return;
    const body = h("div", { class: "actions" });
    const ended = AbortSignal.any([signal, shown.signal]);
    const open = () => body.replaceWith(viewer(kind, version, Boolean(reason), ended));
    element.append(card({ title: "Preview" }, body));
    if (!reason) return open();
    const label = `${verb(kind)} (${bytes(media.size)})`;
    body.append(button(label, open, { icon: "play" }), h("span", { class: "muted" }, reason));
  };
  return { element, show, clear };
}

/**
 * The preview of a search result: a small image or an icon, which opens the object in a dialog.
 * Players load nothing before that, since a page of them would take all the browser's connections.
 * @param {string} bucket
 * @param {Media} media
 */
export function previewButton(bucket, media) {
  const [kind, reason, { key }] = [kindOf(media), caution(media), media];
  if (!kind) return h("span", { class: "preview" }, icon("file"));
  const onclick = () => {
    const content = h("div", { class: "stack" }, h("p", null, literal(key)));
    const { signal } = dialog({ title: "Preview", wide: true }, content);
    content.append(viewer(kind, { bucket, key }, true, signal));
  };
  /** @param {{currentTarget: HTMLElement}} event */
  const onerror = (event) => event.currentTarget.replaceWith(icon("file"));
  const name = `${verb(kind)} ${key}`;
  return h(
    "button",
    { type: "button", class: "preview", "aria-label": name, title: reason, onclick },
    kind === "img" && !reason
      ? h("img", { loading: "lazy", src: address({ bucket, key }), alt: "", onerror })
      : [icon(kind === "img" ? "image" : "play"), h("small", null, verb(kind))],
  );
}
