// The NAS volumes of all buckets, as their servers have last reported them.

import { get, path } from "../lib/api.js";
import { h, patch } from "../lib/dom.js";
import { NONE, bytes, duration, message, percent, plural, time } from "../lib/format.js";
import { poll } from "../lib/poll.js";
import { href } from "../lib/router.js";
import { table } from "../lib/table.js";
import { badge, banner, card, empty, pageHeader, progress } from "../lib/ui.js";
import { badges, literal } from "./common.js";

/** @import { Child } from "../lib/dom.js" */
/** @import { Page } from "../lib/router.js" */
/** @import { Column } from "../lib/table.js" */
/** @import { Tone } from "../lib/ui.js" */

/**
 * @typedef {object} State
 * @property {string} host
 * @property {string} mount_point
 * @property {string | null} fault
 * @property {string | null} upload_fault
 * @property {string | null} catalog_fault
 * @property {string | null} space_fault
 * @property {number} used_bytes
 * @property {number} total_bytes
 * @property {number} pending_files
 * @property {number} failing_files
 * @property {number} data_age_seconds
 * @property {number} names_age_seconds
 * @property {number} unusable_keys
 * @property {number} audit_drops
 * @property {{catalog_ms: number | null, lag_seconds: number | null, waiting: string | null}
 *   | null} following
 */

/**
 * @typedef {object} Report
 * @property {number} volume
 * @property {boolean} attached
 * @property {{age_ms: number, stopped: boolean} | null} contact
 * @property {State | null} state
 * @property {number | null} state_age_ms
 */

/**
 * A bucket's last reports and their time, with the cause if a later request has failed.
 * @typedef {{reports: Report[], at: number, failure?: string}} Answer
 */

/**
 * `current` is `state` while that can be trusted.
 * @typedef {Report & {bucket: string, status: [string, Tone], current: State | null}} Row
 */

/** As in `enfilade nas list`. It also limits the age of the page's own data. */
const SILENCE_MS = 30_000;

/** How often a bucket without volumes is asked again. */
const RESCAN_MS = 60_000;
const REQUESTS_AT_ONCE = 4;

/** The limits of the alert EnfiladeNasChangesUnprotected. */
const DATA_AGE_MAX_S = 3600;
const NAMES_AGE_MAX_S = 3 * 3600;

/** An idle writer adds a catalog only every 12 hours. */
const LAG_MAX_S = 12 * 3600 + NAMES_AGE_MAX_S;

/** @type {Column<Row>[]} */
const COLUMNS = [
  { label: "Bucket", sort: ({ bucket }) => bucket, cell: bucketCell },
  { label: "Server", cell: serverCell },
  { label: "State", sort: ({ status }) => status[0], cell: ({ status }) => badge(...status) },
  { label: "Fill", cell: fillCell },
  { label: "Unprotected age", cell: ageCell },
  { label: "Errors", cell: errorsCell },
];

/** @param {Page} page */
export function render(page) {
  /** @type {Map<string, Answer>} */
  const answers = new Map();
  const failures = h("div", { class: "slot" });
  const list = table({
    label: "Volumes",
    columns: COLUMNS,
    key: ({ bucket, volume }) => `${bucket} ${volume}`,
    filter: ({ bucket, state }) => `${bucket} ${state?.host ?? ""}`,
    empty: () =>
      !failures.hasChildNodes() &&
      empty("No NAS volumes", "Create one with ", h("code", null, "enfilade nas init"), "."),
  });
  const intro = "What each file server last reported. Unprotected changes exist only there.";
  const volumes = card({ flush: true }, list.element);
  volumes.classList.add("volumes");
  page.root.append(pageHeader("NAS volumes", intro), failures, volumes);

  const draw = () => {
    const all = [...answers].sort(([a], [b]) => (a < b ? -1 : 1));
    const failed = all.filter(([, { failure }]) => failure);
    const title = h("strong", null, "The volumes of these buckets are unknown: ");
    const names = badges(failed.map(([bucket]) => bucket));
    patch(failures, failed[0] && banner("bad", title, names, h("p", null, failed[0][1].failure)));
    list.set(all.flatMap(([bucket, answer]) => rows(bucket, answer)));
  };
  poll(page, () => collect(answers, page.signal).then(draw));
  // Data also ages while a request hangs, or the tab is hidden.
  const timer = setInterval(() => [...answers.values()].some(hasVolumes) && draw(), 1000);
  page.signal.addEventListener("abort", () => clearInterval(timer));
}

/** @param {Answer} answer */
function hasVolumes({ reports }) {
  return reports.length > 0;
}

/**
 * Brings `answers` up to date. No route lists the volumes of all buckets, so it asks each.
 * @param {Map<string, Answer>} answers
 * @param {AbortSignal} signal
 */
async function collect(answers, signal) {
  /** @type {Set<string>} */
  const buckets = new Set(await get("/buckets", signal));
  for (const bucket of answers.keys()) if (!buckets.has(bucket)) answers.delete(bucket);
  const due = [...buckets].filter((bucket) => {
    const last = answers.get(bucket);
    return !last || last.failure || hasVolumes(last) || Date.now() - last.at > RESCAN_MS;
  });
  const queue = due.values();
  const work = async () => {
    for (const bucket of queue) {
      try {
        const reports = await get(path`/buckets/${bucket}/nas/reports`, signal);
        answers.set(bucket, { reports, at: Date.now() });
      } catch (error) {
        signal.throwIfAborted();
        const reports = answers.get(bucket)?.reports ?? [];
        answers.set(bucket, { reports, at: 0, failure: message(error) });
      }
    }
  };
  await Promise.all(Array.from({ length: REQUESTS_AT_ONCE }, work));
}

/**
 * A bucket's writer, and then its other volumes.
 * @param {string} bucket
 * @param {Answer} answer
 * @returns {Row[]}
 */
function rows(bucket, { reports, at }) {
  const isRecent = Date.now() - at <= SILENCE_MS;
  return reports.toSorted((a, b) => Number(b.attached) - Number(a.attached)).map((report) => {
    const { contact, state, state_age_ms: age } = report;
    /** @type {(status: [string, Tone], current?: State | null) => Row} */
    const row = (status, current = null) => ({ ...report, bucket, status, current });
    if (!isRecent || !contact) return row(["Unknown", "warn"]);
    if (contact.stopped) return row(["Stopped", "warn"]);
    if (contact.age_ms > SILENCE_MS) {
      return row([`Silent for ${duration(contact.age_ms / 1000)}`, "bad"]);
    }
    if (!state || age === null || age > SILENCE_MS) return row(["Unknown", "warn"]);
    return row(condition(state), state);
  });
}

/**
 * @param {State} state
 * @returns {[string, Tone]}
 */
function condition(state) {
  const { following, data_age_seconds: data, names_age_seconds: names } = state;
  if (faults(state).length > 0) return ["Failing", "bad"];
  if (following && (following.waiting || following.lag_seconds === null)) {
    return ["Waiting", "warn"];
  }
  const lag = following?.lag_seconds ?? 0;
  if (data > DATA_AGE_MAX_S || names > NAMES_AGE_MAX_S || lag > LAG_MAX_S) {
    return ["Behind", "warn"];
  }
  return [following ? "Following" : "Running", warnings(state).length > 0 ? "warn" : "good"];
}

/** @param {State} state */
function faults({ fault, upload_fault, catalog_fault, space_fault, failing_files: failing }) {
  const files = failing > 0 && `${plural(failing, "file")} cannot be uploaded`;
  return [fault, files, upload_fault, catalog_fault, space_fault].flatMap((text) => text || []);
}

/** @param {State} state */
function warnings({ following, unusable_keys: keys, audit_drops: drops }) {
  return [
    following?.waiting,
    keys > 0 && `${plural(keys, "object")} cannot be shown as files`,
    drops > 0 && `The access log has lost ${plural(drops, "event")}`,
  ].flatMap((text) => text || []);
}

/**
 * @param {Child} first
 * @param {Child[]} notes
 */
function lines(first, ...notes) {
  const rest = notes.map((note) => note && h("small", { class: "muted" }, note));
  return h("div", { class: "names" }, h("div", null, first), rest);
}

/** @param {Row} row */
function bucketCell({ bucket, attached, state }) {
  const role = attached ? "Writer" : state?.following ? "Follower" : "Read-only";
  return lines(h("a", { href: href(["objects"], { bucket }) }, bucket), role);
}

/** @param {Row} row */
function serverCell({ volume, state }) {
  return lines(state ? literal(`${state.host}:${state.mount_point}`) : NONE, `Volume ${volume}`);
}

/** @param {Row} row */
function fillCell({ current }) {
  if (!current?.total_bytes) return "Unknown";
  const { used_bytes: used, total_bytes: total, space_fault: fault } = current;
  const bar = progress(used / total, "Fill", fault ? "bad" : "info");
  return lines(`${percent(used / total)} of ${bytes(total)}`, bar);
}

/** @param {Row} row */
function ageCell({ attached, current }) {
  if (!current) return "Unknown";
  const { following, pending_files: pending } = current;
  if (following) {
    const { lag_seconds: lag, catalog_ms: shown } = following;
    if (lag === null) return "No catalog yet";
    return lines(`Shows the state of ${duration(lag)} ago`, `Catalog of ${time(shown)}`);
  }
  if (!attached) return NONE;
  return lines(
    `Data ${duration(current.data_age_seconds)}`,
    `Names ${duration(current.names_age_seconds)}`,
    pending > 0 && `${plural(pending, "file")} pending`,
  );
}

/** @param {Row} row */
function errorsCell({ state, current }) {
  const texts = state ? [...faults(state), ...warnings(state)] : [];
  if (texts.length === 0) return current ? "None" : "Unknown";
  return lines(texts.map((text) => h("div", null, literal(text))), !current && "As last reported");
}
