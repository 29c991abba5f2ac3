// The page with repairs, shard moves and background jobs.

import { get, path, post, readOnly } from "../lib/api.js";
import { confirmDialog, dialog, formDialog } from "../lib/dialog.js";
import { h, patch } from "../lib/dom.js";
import { NONE, bytes, capitalized, count, duration, percent, plural, time } from "../lib/format.js";
import { poll } from "../lib/poll.js";
import { href } from "../lib/router.js";
import { table } from "../lib/table.js";
import { toast } from "../lib/toast.js";
import {
  badge,
  banner,
  button,
  card,
  empty,
  facts,
  pageHeader,
  progress,
  warningBanners,
} from "../lib/ui.js";
import { complete, shortId, stateBadge } from "./model.js";
import { movementCard, volumes } from "./repairs.js";

/** @import { Field } from "../lib/form.js" */
/** @import { Page } from "../lib/router.js" */
/** @import { Column } from "../lib/table.js" */
/** @import { Move, Moves, Status } from "./model.js" */

/**
 * @typedef {object} Job
 * @property {string} id
 * @property {string} kind
 * @property {string} subject
 * @property {string} state
 * @property {boolean} standing
 * @property {boolean} dry_run
 * @property {number | null} created_ms
 * @property {number | null} ended_ms
 * @property {number} scanned
 * @property {number | null} total
 * @property {number} objects
 * @property {number} bytes
 * @property {number} skipped
 * @property {number} failed
 * @property {string[]} notes
 * @property {string[]} [warnings]
 * @property {string | null} error
 * @property {{entries: number, oldest_seconds: number, dropped: number} | null} backlog
 */

/**
 * The age at which inline objects move.
 * @typedef {number | "off" | undefined} InlineDays
 */

const INLINE_DAYS_DEFAULT = 30;

/** @type {Column<Move>[]} */
const MOVE_COLUMNS = [
  { label: "Volume", cell: (move) => move.volume, sort: (move) => move.volume },
  { label: "Member", cell: (move) => move.member },
  {
    label: "Reason",
    cell: ({ reason }) => badge(capitalized(reason), reason === "repair" ? "warn" : "info"),
    sort: (move) => move.reason,
  },
  { label: "From drive", cell: (move) => (move.from ? driveLink(move.from) : NONE) },
  { label: "To drive", cell: (move) => driveLink(move.to) },
  { label: "Stage", cell: (move) => (move.stage === "make" ? "Copying" : "Checking") },
];

/** @param {Page} page */
export function render(page) {
  const summary = h("div", { class: "columns slot" });
  const inline = h("div", { class: "slot" });
  const moveTable = table({
    label: "Shard moves",
    columns: MOVE_COLUMNS,
    key: (move) => `${move.volume}/${move.member}/${move.to}`,
    empty: () => empty("No shard is being moved or rebuilt"),
    pageSize: 10,
  });
  const jobTable = table({
    label: "Jobs",
    columns: jobColumns(() => refreshJobs()),
    key: (job) => job.id,
    filter: (job) => `${job.id} ${job.kind} ${job.subject} ${job.state}`,
    empty: () => empty("No jobs", "Tiering, lifecycle rules, replication and imports run as jobs."),
    pageSize: 20,
  });
  page.root.append(
    pageHeader("Jobs and repairs", "The work that the cluster does in the background."),
    summary,
    card({ title: "Shard moves", flush: true }, moveTable.element),
    inline,
    card({ title: "Jobs", flush: true }, jobTable.element),
  );
  const refreshMoves = poll(page, async () => {
    /** @type {[Status, Moves]} */
    const [status, moves] = await Promise.all([
      get("/status", page.signal).then(complete),
      get("/moves", page.signal),
    ]);
    patch(
      summary,
      movementCard(moves, status, refreshMoves),
      card({ title: "Volumes" }, volumes(status)),
    );
    moveTable.set(moves.under_way);
  });
  const refreshJobs = poll(page, async () => {
    /** @type {Job[]} */
    const jobs = await get("/jobs", page.signal);
    jobTable.set(jobs.reverse().sort((a, b) => Number(isActive(b)) - Number(isActive(a))));
  });
  const refreshSettings = poll(page, async () => {
    /** @type {{inline_days: InlineDays}} */
    const settings = await get("/settings", page.signal);
    patch(inline, inlineCard(settings.inline_days, refreshSettings, refreshJobs));
  });
}

/**
 * @param {InlineDays} days
 * @param {() => Promise<void>} refreshSettings
 * @param {() => Promise<void>} refreshJobs
 */
function inlineCard(days, refreshSettings, refreshJobs) {
  const options = { small: true, disabled: readOnly() };
  const actions = [
    button("Change age", () => changeInlineDays(days).then(refreshSettings), options),
    button("Move now", () => moveInline(days).then(refreshJobs), options),
  ];
  return card(
    { title: "Small objects", actions },
    h(
      "p",
      null,
      "Objects of up to 16 KiB are stored inline, on every metadata replica. ",
      typeof days === "number"
        ? `They move into volumes after ${plural(days, "day")}.`
        : "Automatic moves into volumes are off.",
    ),
  );
}

/**
 * @param {InlineDays} days
 * @returns {Field}
 */
function ageField(days) {
  return {
    name: "days",
    label: "Minimum age in days",
    type: "number",
    value: typeof days === "number" ? days : INLINE_DAYS_DEFAULT,
    required: true,
    hint: "0 selects objects of every age. Reading a moved object takes a request to a drive.",
    attributes: { min: 0, max: 36500 },
  };
}

/** @param {InlineDays} days */
function changeInlineDays(days) {
  return formDialog({
    title: "Automatic moves of small objects",
    fields: [
      { name: "on", label: "Move automatically", type: "checkbox", value: days !== "off" },
      ageField(days),
    ],
    submit: "Save",
    onSubmit: ({ on, days: age }) => post("/settings", { inline_days: on ? Number(age) : "off" }),
  });
}

/** @param {InlineDays} days */
function moveInline(days) {
  return formDialog({
    title: "Move small objects into volumes",
    fields: [{ name: "bucket", label: "Bucket", placeholder: "All buckets" }, ageField(days)],
    submit: "Start the job",
    onSubmit: async ({ bucket, days: age }) => {
      /** @type {Job} */
      const job = await post("/inline-moves", { bucket: bucket || null, days: Number(age) });
      toast(`Started job ${job.id}`);
    },
  });
}

/** @param {string} id */
function driveLink(id) {
  return h("a", { class: "mono", href: href(["chains"], { select: id }), title: id }, shortId(id));
}

/** @param {Job} job */
export function isActive(job) {
  return job.state === "running" || job.state === "paused";
}

/**
 * @param {() => Promise<void>} refresh
 * @returns {Column<Job>[]}
 */
function jobColumns(refresh) {
  /** @param {Job} job */
  const name = (job) => [
    h("button", { type: "button", class: "link", onclick: () => showJob(job) }, titleOf(job)),
    h("small", { class: "subject" }, job.subject),
  ];
  /** @param {Job} job */
  const state = (job) => [
    stateBadge(job.state),
    " ",
    job.state !== "failed" && (job.error !== null || job.failed > 0) && badge("Errors", "bad"),
  ];
  return [
    { label: "Job", cell: name, sort: (job) => job.kind },
    { label: "State", cell: state, sort: (job) => job.state },
    { label: "Progress", cell: jobProgress },
    { label: "Objects", numeric: true, cell: (job) => count(job.objects), sort: (j) => j.objects },
    { label: "Size", numeric: true, cell: (job) => bytes(job.bytes), sort: (job) => job.bytes },
    { label: "Started", cell: (job) => time(job.created_ms), sort: (job) => job.created_ms ?? 0 },
    { label: "", cell: (job) => isActive(job) && controls(job, refresh) },
  ];
}

/** @param {Job} job */
function titleOf(job) {
  return `${capitalized(job.kind)}${job.dry_run ? " (dry run)" : ""}`;
}

/** @param {Job} job */
export function jobProgress(job) {
  if (job.backlog) return `${count(job.backlog.entries)} queued`;
  if (job.standing) return "Continuous";
  if (!isActive(job)) return `${count(job.scanned)} examined`;
  const share = job.total ? Math.min(1, job.scanned / job.total) : null;
  return h(
    "div",
    { class: "inline-meter" },
    progress(share, `Progress of job ${job.id}`, job.state === "paused" ? "neutral" : "info"),
    h("span", null, share === null ? count(job.scanned) : percent(share)),
  );
}

/**
 * @param {Job} job
 * @param {() => Promise<void>} refresh
 */
function controls(job, refresh) {
  /** @param {string} action */
  const control = (action) => post(path`/jobs/${job.id}/${action}`).then(refresh);
  const cancel = () =>
    confirmDialog({
      title: `Cancel job ${job.id}`,
      body: "The job stops and cannot be resumed. The changes that it has made remain.",
      submit: "Cancel the job",
      danger: true,
      action: () => control("cancel"),
    });
  const toggle = job.state === "paused" ? "resume" : "pause";
  const options = { small: true, disabled: readOnly() };
  return [
    button(capitalized(toggle), () => control(toggle), options),
    !job.standing && button("Cancel", cancel, { ...options, kind: "danger" }),
  ];
}

/** @param {Job} job */
function showJob(job) {
  const { backlog } = job;
  dialog(
    { title: titleOf(job), wide: true },
    job.error && banner("bad", job.error),
    warningBanners(job.warnings),
    facts([
      ["Id", h("code", null, job.id)],
      ["Subject", job.subject || NONE],
      ["State", stateBadge(job.state)],
      ["Started", time(job.created_ms)],
      ["Ended", time(job.ended_ms)],
      ["Examined", count(job.scanned)],
      ["Objects", `${count(job.objects)} (${bytes(job.bytes)})`],
      ["Skipped", count(job.skipped)],
      ["Failed", count(job.failed)],
      backlog !== null && ["Queued", count(backlog.entries)],
      backlog !== null && ["Oldest entry", duration(backlog.oldest_seconds)],
      backlog !== null && ["Dropped", count(backlog.dropped)],
    ]),
    job.notes.length > 0 && h("pre", { tabindex: 0 }, job.notes.join("\n")),
  );
}
