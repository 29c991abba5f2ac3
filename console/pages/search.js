// Searches a bucket by filters or an expression, and acts on the results.

import { post, readOnly, session } from "../lib/api.js";
import { h, patch } from "../lib/dom.js";
import { form } from "../lib/form.js";
import { bytes, capitalized, duration, plural, time, typedPrefix } from "../lib/format.js";
import { href } from "../lib/router.js";
import { table } from "../lib/table.js";
import {
  badge,
  button,
  card,
  copyable,
  empty,
  errorBanner,
  loading,
  pageHeader,
  warningBanners,
} from "../lib/ui.js";
import { listBuckets } from "./buckets.js";
import { Pages, inline, literal, rowButton } from "./common.js";
import { previewButton } from "./media.js";
import { moveButtons, pin } from "./moves.js";
import { exportCsv } from "./search-export.js";
import { FILTERS, expressionOf } from "./search-filters.js";

/** @import { Field } from "../lib/form.js" */
/** @import { Page } from "../lib/router.js" */
/** @import { Column } from "../lib/table.js" */

/** @typedef {{width?: number, height?: number, codec?: string, duration?: number}} Stream */

/**
 * @typedef {object} Found
 * @property {string} key
 * @property {number} size
 * @property {string} modified
 * @property {string} location
 * @property {string} [content_type]
 * @property {{type?: string}} [file]
 * @property {Stream} [image]
 * @property {Stream} [video]
 * @property {Stream} [audio]
 * @property {{columns?: string[]}} [table]
 * @property {{error?: string}} [extraction]
 * @property {{labels?: {best?: unknown}}} [external]
 */

/** @typedef {{bucket: string, prefix: string, expression: string}} Search */

const PAGE_SIZE = 20;
const EMPTY_HINT = "Fields such as video.height need extraction, which is a setting of the bucket.";

/** @type {Field[]} */
const FIELDS = [
  { name: "bucket", label: "Bucket", required: true, attributes: { list: "bucket-names" } },
  { name: "prefix", label: "Prefix" },
  ...FILTERS,
];

/** @param {Page} page */
export function render(page) {
  const results = new Results(page.signal);
  const question = form({
    fields: FIELDS.map((field) => ({ ...field, value: page.query.get(field.name) ?? "" })),
    submit: "Search",
    onSubmit: (values) => {
      const { bucket = "", prefix = "" } = values;
      history.replaceState(null, "", href(["search"], values));
      return results.start({ bucket: bucket.trim(), prefix, expression: expressionOf(values) });
    },
  });
  question.classList.add("one-line", "search");
  const intro = "Finds objects by their key, tags, metadata and the fields extracted from them.";
  const names = h("datalist", { id: "bucket-names" });
  page.root.append(pageHeader("Search", intro), card({}, question, names), results.element);
  // The list only suggests: a user may search buckets that it lacks, or be unable to load it.
  listBuckets(page.signal).then(
    (buckets) => patch(names, buckets?.map(({ name }) => h("option", { value: name }))),
    () => null,
  );
  if (page.query.get("bucket")) question.requestSubmit();
}

/** One page of the results of the latest search. */
class Results {
  pages = new Pages();
  running = new AbortController();
  element = h("div", { class: "slot" });

  /** @param {AbortSignal} signal */
  constructor(signal) {
    signal.addEventListener("abort", () => this.running.abort());
  }

  /** @param {Search} search */
  start(search) {
    this.pages.rewind();
    return this.load(search);
  }

  /**
   * Continues until the page is full or the bucket ends. It resolves after the first response, so
   * that the form accepts another search meanwhile.
   * @param {Search} search
   */
  async load(search) {
    this.running.abort();
    const { signal } = (this.running = new AbortController());
    /** @type {Found[]} */
    const objects = [];
    /** @type {string | null} */
    let after = this.pages.cursor.after ?? null;
    const isSearching = () => after !== null && objects.length < PAGE_SIZE;
    const list = table({
      label: "Results",
      key: ({ key }) => key,
      columns: columns(search.bucket),
      empty: () => (isSearching() ? null : empty("No matching objects", EMPTY_HINT)),
    });
    const footer = h("div", { class: "slot" });
    const notes = h("div", { class: "card-body stack slot" });
    const used = search.expression && copyable(search.expression, "expression");
    const step = async () => {
      const limit = PAGE_SIZE - objects.length;
      /** @type {{objects: Found[], next: string | null, warnings?: string[]}} */
      const found = await post("/search", { ...search, limit, after }, signal);
      patch(notes, used, warningBanners(found.warnings));
      objects.push(...found.objects);
      after = found.next;
      list.set(objects);
      const next = after === null ? null : { after };
      patch(footer, isSearching() ? loading() : this.pages.controls(next, () => this.load(search)));
    };
    const complete = async () => {
      while (isSearching()) await step();
    };
    this.element.replaceChildren();
    await step();
    const save = button("Export CSV", () => exportCsv(search), { small: true, icon: "download" });
    const { bucket, prefix, expression } = search;
    // Without an expression, a job would also move older versions.
    const moves = moveButtons({ bucket, prefix, where: expression || "TRUE" }, "all");
    const options = { title: "Results", actions: [moves, save], flush: true };
    this.element.replaceChildren(card(options, notes, list.element, footer));
    complete().catch((error) => signal.aborted || patch(footer, errorBanner(error)));
  }
}

/**
 * @param {string} bucket
 * @returns {Column<Found>[]}
 */
function columns(bucket) {
  /** @param {Found} found */
  const name = (found) =>
    h(
      "div",
      { class: "entry" },
      previewButton(bucket, found),
      h("a", { href: href(["object"], { bucket, key: found.key }) }, literal(found.key)),
    );
  /** @param {Found} found */
  const actions = ({ key }) =>
    session().admin_read &&
    rowButton("Pin", key, readOnly(), () => pin({ bucket, prefix: typedPrefix(key) }));
  return [
    { label: "Object", cell: name },
    { label: "Content", cell: describe },
    { label: "Size", numeric: true, cell: ({ size }) => bytes(size) },
    { label: "Modified", cell: ({ modified }) => time(modified) },
    { label: "Location", cell: ({ location }) => capitalized(location) },
    { label: "", cell: actions },
  ];
}

/** @param {Found} found */
function describe(found) {
  const { file, content_type: declared, image, video, audio, table, extraction } = found;
  const label = found.external?.labels?.best;
  const [picture, stream] = [video ?? image, video ?? audio];
  const parts = [
    file?.type ?? declared,
    picture?.width && `${picture.width} × ${picture.height}`,
    stream?.codec,
    stream?.duration && duration(stream.duration),
    table?.columns && plural(table.columns.length, "column"),
    typeof label === "string" && `labelled “${label}”`,
  ];
  const text = literal(parts.filter(Boolean).join(" · "));
  return inline(text, extraction?.error && badge("Extraction failed", "warn"));
}
