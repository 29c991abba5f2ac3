// The settings of one bucket: its storage, limits, lifecycle, access, protection and replication.

import { isActive, jobProgress } from "../cluster/jobs.js";
import { stateBadge } from "../cluster/model.js";
import { get, path, post, readOnly, session } from "../lib/api.js";
import { formDialog } from "../lib/dialog.js";
import { h, patch } from "../lib/dom.js";
import { NONE, bytes, count, plural, starWarning, time } from "../lib/format.js";
import { poll } from "../lib/poll.js";
import { href } from "../lib/router.js";
import { table } from "../lib/table.js";
import { toast } from "../lib/toast.js";
import { badge, banner, button, card, empty, facts, loading, pageHeader } from "../lib/ui.js";
import { ACL, OWNERSHIP, POLICY, PUBLIC_ACCESS } from "./access.js";
import { breadcrumbs, inline, literal, notApplied, permissions } from "./common.js";
import { settingCard } from "./configuration.js";
import { changeClass } from "./conversion.js";
import { confirmDryRun } from "./dry-run.js";
import { extractionCard } from "./extraction.js";
import { lifecycleCard } from "./lifecycle.js";
import { ENCRYPTION, LOCK } from "./protection.js";
import { qosCard } from "./qos.js";
import { quotasCard } from "./quotas.js";
import { replicationCard } from "./replication.js";

/** @import { Job } from "../cluster/jobs.js" */
/** @import { Page } from "../lib/router.js" */
/** @import { Column } from "../lib/table.js" */
/** @import { Setting } from "./configuration.js" */

/**
 * @typedef {object} Settings
 * @property {string} name
 * @property {string} class
 * @property {string} compression
 * @property {boolean} compress_encrypted
 * @property {string | null} conversion The id of the job, while it is running or paused.
 */

/**
 * The data of a bucket in one class or on one tier.
 * @typedef {object} Portion
 * @property {string} [class]
 * @property {string} [tier]
 * @property {number} versions
 * @property {number} logical_bytes
 * @property {number} stored_bytes
 * @property {number} raw_bytes The space in the cluster.
 */

/** @type {Record<string, string>} */
const COMPRESSION = { inherit: "As the class of each object", zstd: "zstd", off: "Off" };

/** @type {Column<Portion>[]} */
const SPACE_COLUMNS = [
  { label: "Class", cell: (row) => row.class ?? inline(row.tier, badge("Tier")) },
  { label: "Versions", numeric: true, cell: (row) => count(row.versions) },
  { label: "Logical", numeric: true, cell: (row) => bytes(row.logical_bytes) },
  { label: "Stored", numeric: true, cell: (row) => bytes(row.stored_bytes) },
  { label: "Raw", numeric: true, cell: (row) => bytes(row.raw_bytes) },
];

/** @param {Page} page */
export async function render(page) {
  const bucket = page.query.get("bucket");
  if (!bucket) return location.replace(href(["buckets"]));
  page.setTitle(`Settings of ${bucket}`);
  const denied = await permissions({ bucket }, [
    "s3:PutLifecycleConfiguration",
    "s3:PutReplicationConfiguration",
    ...[POLICY, PUBLIC_ACCESS, OWNERSHIP, ENCRYPTION, LOCK].flatMap(({ writes }) => writes ?? []),
  ]);
  /** @param {Setting} setting */
  const panel = (setting) => settingCard({ bucket, signal: page.signal, denied }, setting);
  const operators = "Only operators can see the class, the compression and the limits of a bucket.";
  page.root.append(
    breadcrumbs(bucket, ""),
    pageHeader(
      ["Settings of ", literal(bucket)],
      null,
      session().admin_read && button("Roll back", () => rollBack(bucket), { disabled: readOnly() }),
    ),
    ...(session().admin_read
      ? [
          h("div", { class: "columns" }, storageCard(page, bucket), spaceCard(page, bucket)),
          extractionCard(page, bucket),
          quotasCard(page, bucket),
          qosCard(page, bucket),
        ]
      : [banner("info", operators)]),
    lifecycleCard(page, bucket, denied("s3:PutLifecycleConfiguration")),
    panel(POLICY),
    h("div", { class: "columns" }, [PUBLIC_ACCESS, OWNERSHIP].map(panel)),
    panel(ACL),
    h("div", { class: "columns" }, [ENCRYPTION, LOCK].map(panel)),
    replicationCard(page, bucket, denied("s3:PutReplicationConfiguration")),
  );
}

/**
 * @param {Page} page
 * @param {string} bucket
 */
function storageCard(page, bucket) {
  const [actions, content] = [h("div", { class: "actions" }), h("div", { class: "stack" })];
  /** @type {string | null} The latest conversion, whose outcome stays visible after it ends. */
  let jobId = null;
  const load = async () => {
    /** @type {Settings} */
    const settings = await get(path`/buckets/${bucket}`, page.signal);
    jobId = settings.conversion ?? jobId;
    /** @type {Job | null} */
    const job = jobId && (await get(path`/jobs/${jobId}`, page.signal));
    const convert = async () => {
      jobId = (await changeClass(bucket, settings.class)) ?? jobId;
      await refresh();
    };
    const options = { small: true, disabled: readOnly() };
    patch(
      actions,
      button("Change class", convert, options),
      button("Change compression", () => changeCompression(settings).then(refresh), options),
    );
    patch(content, describeStorage(settings, job));
  };
  patch(content, loading());
  const refresh = poll(page, load, 2);
  return card({ title: "Storage", actions }, content);
}

/**
 * @param {Settings} settings
 * @param {Job | null} job
 */
function describeStorage({ class: name, compression, compress_encrypted: encrypted }, job) {
  const details = h("a", { href: href(["jobs"]) }, "Jobs");
  const left = job ? job.failed + job.skipped : 0;
  return [
    facts([
      ["Class", h("a", { href: href(["classes"]) }, name)],
      ["Compression", COMPRESSION[compression] ?? NONE],
      compression !== "off" && ["Encrypted objects", encrypted ? "Included" : "Not compressed"],
      job !== null && ["Conversion", inline(stateBadge(job.state), details)],
      job !== null && ["Converted", `${plural(job.objects, "object")}, ${bytes(job.bytes)}`],
    ]),
    job && isActive(job) && jobProgress(job),
    left > 0 && banner("warn", `Not converted: ${plural(left, "object")}. The job gives details.`),
    job?.error && banner("bad", job.error),
  ];
}

/** @param {Settings} settings */
function changeCompression({ name, compression, compress_encrypted: encrypted }) {
  const options = Object.entries(COMPRESSION);
  return formDialog({
    title: `Compression of ${name}`,
    intro: "The setting applies to new objects. Data that does not shrink is stored as it is.",
    fields: [
      { name: "kind", label: "Compression", type: "select", options, value: compression },
      {
        name: "all",
        label: "Also compress encrypted objects",
        type: "checkbox",
        value: encrypted,
        hint: "Their stored size then reveals something about their content.",
      },
    ],
    submit: "Save",
    onSubmit: ({ kind, all }) =>
      post(path`/buckets/${name}`, { compression: kind, compress_encrypted: Boolean(all) }),
  });
}

/**
 * Takes the time in the browser's zone, in which the console also shows the times of versions.
 * @param {string} bucket
 */
function rollBack(bucket) {
  const zone = Intl.DateTimeFormat().resolvedOptions().timeZone;
  const route = path`/buckets/${bucket}/rollback`;
  return formDialog({
    title: `Roll back ${bucket}`,
    intro: "A job returns the keys to their state at an earlier time. Later versions are kept.",
    fields: [
      {
        name: "local",
        label: `Time (${zone})`,
        type: "datetime-local",
        required: true,
        hint: "In the time zone of this browser. The dry run also shows it in UTC.",
        attributes: { step: 1, max: "9999-12-31T23:59:59" },
      },
      { name: "prefix", label: "Prefix", placeholder: "All keys", warning: starWarning },
    ],
    submit: "Dry run",
    onSubmit: async ({ local = "", prefix = "" }, { signal }) => {
      const to = new Date(local).toISOString().replace(".000", "");
      const keys = prefix ? ["the keys that begin with ", literal(prefix)] : "all keys";
      const started = await confirmDryRun({
        change: ["Return ", keys, ` in ${bucket} to ${time(to)} (${zone}), which is ${to}.`],
        job: await post(route, { to, prefix, dry_run: true }),
        totals: (job) => [
          ["Keys to change", count(job.objects)],
          ["To copy", `${bytes(job.bytes)} before parity`],
        ],
        submit: "Roll back",
        parent: signal,
        apply: async () => {
          /** @type {Job} */
          const job = await post(route, { to, prefix, dry_run: false });
          toast(`Started job ${job.id}`);
        },
      });
      if (!started) throw notApplied();
    },
  });
}

/**
 * Measuring reads the record of every version, so it runs only on request.
 * @param {Page} page
 * @param {string} bucket
 */
function spaceCard({ signal }, bucket) {
  const legend = "Logical bytes are as uploaded, stored bytes are compressed, and raw adds parity.";
  let title = "Not measured yet";
  const list = table({
    label: "Space",
    key: (row) => row.class ?? `tier ${row.tier}`,
    columns: SPACE_COLUMNS,
    empty: () => empty(title, legend),
  });
  const state = h("span", { class: "muted", role: "status" });
  const measure = async () => {
    patch(state, "Measuring…");
    try {
      title = "No objects";
      await survey(bucket, signal, list.set);
      patch(state, `As of ${time(Date.now())}`);
    } catch (error) {
      // Partial totals would pass for the whole.
      title = "The measurement failed";
      list.set([]);
      patch(state);
      throw error;
    }
  };
  list.set([]);
  const actions = [state, button("Measure", measure, { small: true })];
  return card({ title: "Space", actions, flush: true }, list.element);
}

/**
 * Sums the pages of a survey.
 * @param {string} bucket
 * @param {AbortSignal} signal
 * @param {(totals: Portion[]) => void} show Receives the totals after each page.
 */
async function survey(bucket, signal, show) {
  /** @type {Map<string | undefined, Portion>} Classes and tiers share one namespace. */
  const totals = new Map();
  let query = "";
  do {
    /** @type {{classes: Portion[], tiers: Portion[], next: string | null}} */
    const found = await get(path`/buckets/${bucket}/survey` + query, signal);
    for (const portion of [...found.classes, ...found.tiers]) {
      const total = totals.get(portion.class ?? portion.tier);
      if (!total) {
        totals.set(portion.class ?? portion.tier, portion);
        continue;
      }
      total.versions += portion.versions;
      total.logical_bytes += portion.logical_bytes;
      total.stored_bytes += portion.stored_bytes;
      total.raw_bytes += portion.raw_bytes;
    }
    show([...totals.values()]);
    query = found.next === null ? "" : path`?after=${found.next}`;
  } while (query);
}
