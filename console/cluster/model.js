// The objects of the admin API that the cluster pages read (docs/reference/admin-api.md), and their
// display.

import { h } from "../lib/dom.js";
import { capitalized, plural } from "../lib/format.js";
import { href } from "../lib/router.js";
import { badge, prose } from "../lib/ui.js";

/** @import { Tone } from "../lib/ui.js" */
/** @import { StorageClass, Suggestion } from "../pages/classes.js" */

/**
 * @typedef {{used: number, free: number, usable: number, reclaimable: number}} Space
 * @typedef {{id: number, closed: boolean, enclosures: number[]}} Chain
 * @typedef {{nines: number}} Durability
 * @typedef {{bytes_per_day: number | null, days_until_full: number | null,
 *   next_enclosure_bytes: number}} Growth
 * @typedef {{drives: number, enclosures: number, chain_cut: boolean}} Survival
 * @typedef {{bytes: number, enclosures: number[], remedy: string}} Stranded
 * @typedef {{drive: string | null, enclosure: number | null, shards: number}} Drain
 * @typedef {{drive: string, enclosure?: never} | {enclosure: number, drive?: never}} Subject
 */

/**
 * @typedef {object} Status
 * @property {boolean} healthy
 * @property {Finding[]} findings
 * @property {{reads: string, writes: string} | null} [clients]
 * @property {boolean} metadata
 * @property {string} cluster
 * @property {string} profile
 * @property {{m: number, f: number}} tolerance
 * @property {{m: number, f: number} | null} tolerance_left
 * @property {Growth | null} [growth]
 * @property {Survival | null} [survives]
 * @property {Stranded | null} [stranded]
 * @property {StorageClass[]} [classes]
 * @property {Suggestion[]} [class_suggestions]
 * @property {Chain[]} chains
 * @property {Enclosure[]} enclosures
 * @property {{total: number, absent: number, by_state: Record<string, number>}} drives
 * @property {Record<"total" | "whole" | "degraded" | "at_risk" | "unreadable", number>} volumes
 * @property {{shards: number, shard_bytes: number, ranges: number}} missing
 * @property {Durability} durability
 * @property {Space | null} space
 */

/**
 * @typedef {object} Enclosure
 * @property {number} id
 * @property {number} chain
 * @property {string} state
 * @property {string | null} [host]
 * @property {number} drives
 * @property {number} drives_healthy
 * @property {number} capacity
 * @property {number} shards
 * @property {number | null} maintenance_seconds
 * @property {boolean} meta
 * @property {string} admin
 * @property {Space | null} space
 */

/**
 * @typedef {object} Drive
 * @property {string} id
 * @property {number} enclosure
 * @property {number} slot A logical number, which says nothing about the bay.
 * @property {string} state
 * @property {string} reason
 * @property {string | null} [host]
 * @property {string | null} [folder]
 * @property {string | null} [label] The pool to which it belongs.
 * @property {string[]} twins
 * @property {boolean} present
 * @property {number} capacity
 * @property {number} shards
 * @property {{percent: number} | null} scrub
 * @property {Space | null} space
 * @property {boolean} draining
 * @property {Hardware | null} [hardware] The last known values, if the drive is absent.
 * @property {Health | null} [health]
 * @property {boolean} [predicts_failure]
 * @property {string[]} [warnings] The critical warnings of `health`, in words.
 */

/**
 * @typedef {object} Hardware
 * @property {string | null} bay The kernel's name of the physical slot.
 * @property {string | null} serial
 * @property {string | null} model
 * @property {string | null} firmware
 * @property {string | null} transport
 * @property {string | null} device
 * @property {string[]} targets
 */

/**
 * @typedef {object} Health
 * @property {number} wear_percent
 * @property {number} spare_percent
 * @property {number} temperature_celsius
 * @property {number} media_errors
 */

/**
 * @typedef {object} Move
 * @property {number} volume
 * @property {number} member
 * @property {string | null} from
 * @property {string} to
 * @property {string} reason
 * @property {string} stage
 */

/**
 * @typedef {object} Moves
 * @property {boolean} paused
 * @property {number} plan_bytes
 * @property {number} moved_bytes
 * @property {number} backlog_bytes
 * @property {number} rate
 * @property {number} unplaced
 * @property {number} unreadable
 * @property {number} moved_bytes_total
 * @property {number} rebuilt_bytes_total
 * @property {Move[]} under_way
 * @property {Drain[]} drains
 * @property {string[]} waiting_for
 */

/**
 * The tone of each state of a drive, an enclosure or a job.
 * @type {Record<string, Tone>}
 */
const TONES = {
  healthy: "good",
  up: "good",
  done: "good",
  running: "info",
  slow: "warn",
  full: "warn",
  returned: "warn",
  suspect: "warn",
  paused: "warn",
  failing: "bad",
  gone: "bad",
  foreign: "bad",
  unreachable: "bad",
  unreported: "bad",
  down: "bad",
  out: "bad",
  failed: "bad",
};

/** @param {string} state */
export function toneOf(state) {
  return TONES[state] ?? "neutral";
}

/** @param {string} state */
export function stateBadge(state) {
  return badge(capitalized(state), toneOf(state));
}

/**
 * Whether the space is known. The API reports zeros for absent drives, which are not empty.
 * @param {Space | null} space
 */
export function isMeasured(space) {
  return Boolean(space && space.used + space.free > 0);
}

/**
 * The share of the space that is in use. Drives may share a file system, so the free space can
 * be less than the capacity implies.
 * @param {Space | null} space
 */
export function fillOf(space) {
  return space && space.used > 0 ? space.used / (space.used + space.free) : 0;
}

/**
 * A drive gets no new volumes from 90 %.
 * @param {number} fill
 * @returns {Tone}
 */
export function fillTone(fill) {
  return fill >= 0.9 ? "bad" : fill >= 0.8 ? "warn" : "info";
}

/**
 * The tone of a drive's state, or a warning if it is healthy but reports a critical warning or is
 * too full for new volumes.
 * @param {Drive} drive
 */
export function driveTone({ state, space, warnings = [] }) {
  const troubled = warnings.length > 0 || fillTone(fillOf(space)) === "bad";
  return state === "healthy" && troubled ? "warn" : toneOf(state);
}

/**
 * Names a drive by its bay. Without one, it avoids any wording that could be taken for a bay.
 * @param {Drive} drive
 */
export function placeOf({ enclosure, hardware, id }) {
  const place = hardware?.bay ? `bay ${hardware.bay}` : nameOf({ drive: id });
  return `Enclosure ${enclosure}, ${place}`;
}

const NATURAL = new Intl.Collator("en", { numeric: true });

/**
 * Orders drives by bay, followed by those whose bay is unknown.
 * @param {Drive} a
 * @param {Drive} b
 */
export function byBay(a, b) {
  const [first, second] = [a.hardware?.bay ?? "", b.hardware?.bay ?? ""];
  return Number(!first) - Number(!second) || NATURAL.compare(first, second) || a.slot - b.slot;
}

/** @param {Durability} durability */
export function nines({ nines }) {
  return `${nines.toFixed(2)} nines`;
}

/**
 * The losses that leave every object readable. Each applies by itself.
 * @param {Survival} survival
 */
export function losses({ drives, enclosures, chain_cut }) {
  const cut = chain_cut ? ", or a cut chain" : "";
  return `${plural(drives, "drive")} or ${plural(enclosures, "enclosure")}${cut}`;
}

/** @param {string} id */
export function shortId(id) {
  return id.slice(0, 8);
}

/**
 * A message of the server, with short links in place of the UUIDs of drives. Commands keep theirs.
 * @param {string} text
 */
export function linked(text) {
  /** @param {string} id */
  const link = (id) => h("a", { href: href(["chains"], { select: id }), title: id }, shortId(id));
  const parts = prose(capitalized(text)).map((part) => {
    if (typeof part !== "string") return [part];
    const pieces = part.split(/(?<=\b[Dd]rive )([0-9a-f]{32})\b/);
    return pieces.map((piece, index) => (index % 2 ? link(piece) : piece));
  });
  return parts.flat();
}

/** @param {Subject} subject */
export function nameOf({ drive, enclosure }) {
  return drive === undefined ? `enclosure ${enclosure}` : `drive ${shortId(drive)}`;
}

/** @typedef {{severity: string, problem: string, detail?: string, cause?: string}} Finding */

/**
 * The texts of the findings of one severity.
 * @param {Finding[]} findings
 * @param {"failure" | "warning"} severity
 */
export function textsOf(findings, severity) {
  const chosen = findings.filter((finding) => finding.severity === severity);
  return chosen.map(({ problem, detail }) => problem + (detail ?? ""));
}

/**
 * Returns `status`, unless it lacks the topology because the metadata service did not respond.
 * @param {Status} status
 */
export function complete(status) {
  if (status.metadata) return status;
  const reasons = textsOf(status.findings, "failure");
  throw new Error(reasons.join("; ") || "the metadata service does not respond");
}
