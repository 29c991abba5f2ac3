// Saves all results of a search as CSV.

import { post } from "../lib/api.js";
import { dialog } from "../lib/dialog.js";
import { h, patch } from "../lib/dom.js";
import { count, plural } from "../lib/format.js";
import { toast, toastStop } from "../lib/toast.js";
import { button, progress } from "../lib/ui.js";

/** @import { Found, Search } from "./search.js" */

/** The browser holds the whole file, and a spreadsheet has few more rows than this. */
const ROWS_MAX = 1_000_000;

/** Without the byte order mark, Excel does not read the file as UTF-8. */
const HEADER = "\ufeffobject,size,modified,location,type,width,height,duration\r\n";

/**
 * Quotes do not keep a spreadsheet from reading `=1+1` as a formula or `007` as a number, so a key
 * is written as its URL. That is the only free text, and it comes first: there its quotes also hold
 * in a spreadsheet that splits at semicolons.
 * @param {string} bucket
 * @param {Found} found
 */
function line(bucket, found) {
  const { key, size, modified, location, file, content_type: declared } = found;
  const [picture, stream] = [found.video ?? found.image, found.video ?? found.audio];
  const url = `"s3://${bucket}/${key.replaceAll('"', '""')}"`;
  const type = (file?.type ?? declared)?.match(/^[a-z]+\/[\w.+-]+/i)?.[0];
  const media = [picture?.width, picture?.height, stream?.duration];
  return `${[url, size, modified, location, type, ...media].join(",")}\r\n`;
}

/**
 * Runs the search from its start. Closing the dialog stops it, and no partial file is saved.
 * @param {Search} search
 */
export async function exportCsv(search) {
  const status = h("p", { role: "status" }, "Searching…");
  const cancel = h("div", { class: "actions end" }, button("Cancel", () => opened.close()));
  const opened = dialog({ title: "Export CSV" }, status, progress(null, "Export"), cancel);
  const parts = [new Blob([HEADER])];
  let rows = 0;
  try {
    /** @type {string | null} */
    let after = null;
    do {
      /** @type {{objects: Found[], next: string | null}} */
      const page = await post("/search", { ...search, after }, opened.signal);
      rows += page.objects.length;
      if (rows > ROWS_MAX) {
        throw new Error(`over ${count(ROWS_MAX)} objects match: use enfilade search --json`);
      }
      parts.push(new Blob(page.objects.map((found) => line(search.bucket, found))));
      patch(status, `${plural(rows, "object")} so far.`);
      after = page.next;
    } while (after !== null);
  } catch (error) {
    if (!opened.signal.aborted) throw error;
    toastStop("Stopped. No file was saved.");
    return;
  } finally {
    opened.close();
  }
  const url = URL.createObjectURL(new Blob(parts, { type: "text/csv" }));
  h("a", { href: url, download: `${search.bucket}.csv` }).click();
  // Some browsers read the blob only once the user has chosen a folder.
  setTimeout(() => URL.revokeObjectURL(url), 600_000);
  toast(`Exported ${plural(rows, "object")}.`);
}
