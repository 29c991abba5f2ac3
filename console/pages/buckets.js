// The list of buckets.

import { get, path, session } from "../lib/api.js";
import { confirmDialog, formDialog } from "../lib/dialog.js";
import { h } from "../lib/dom.js";
import { bytes, count, time } from "../lib/format.js";
import { icon } from "../lib/icons.js";
import { poll } from "../lib/poll.js";
import { href, navigate } from "../lib/router.js";
import { table } from "../lib/table.js";
import { toast } from "../lib/toast.js";
import { banner, button, card, empty, pageHeader } from "../lib/ui.js";
import { permissions, rowButton, settingsLink } from "./common.js";
import { hasStatus, query, send, text } from "./s3.js";

/** @import { Page } from "../lib/router.js" */
/** @import { Column } from "../lib/table.js" */

/** @typedef {{name: string, created?: string}} Bucket */
/** @typedef {{objects: number, bytes: number, older_bytes: number, part_bytes: number}} Usage */
/** @typedef {{usage?: Usage, undeletable: string | false}} Details */

/** @param {Page} page */
export async function render(page) {
  const denied = await permissions({}, ["s3:CreateBucket"]);
  /** @type {Bucket[]} */
  let buckets = [];
  let hidden = false;
  const details = lazyDetails(page.signal, () => list.set(buckets));
  /** @type {ReturnType<typeof table<Bucket>>} */
  const list = table({
    label: "Buckets",
    key: ({ name }) => name,
    filter: ({ name }) => name,
    pageSize: 25,
    columns: columns(details, () => refresh()),
    empty: () =>
      hidden
        ? empty("You may not list the buckets", "Open a bucket by its name instead.")
        : empty("No buckets yet", "Create a bucket to store objects."),
  });
  const unavailable = session().objects_unavailable;
  page.root.append(
    pageHeader(
      "Buckets",
      "Browse and manage objects. Sizes exclude parity.",
      button("Open by name", openByName, { disabled: unavailable ?? false }),
      button("Create bucket", () => create(refresh), {
        kind: "primary",
        icon: "plus",
        disabled: unavailable ?? denied("s3:CreateBucket"),
      }),
    ),
    unavailable ? banner("warn", `Objects are unavailable: ${unavailable}`) : "",
    card({ flush: true }, list.element),
  );
  const load = async () => {
    const found = await listBuckets(page.signal);
    hidden = found === null;
    list.set((buckets = found ?? []));
  };
  const refresh = poll(page, load, Infinity);
}

/**
 * The buckets of the user's account, and for an administrator those of all accounts. Returns
 * `null` if the user may list neither.
 * @param {AbortSignal} signal
 */
export async function listBuckets(signal) {
  /** @param {unknown} error */
  const unlessDenied = (error) => (hasStatus(error, 403) ? null : Promise.reject(error));
  const { admin_read, objects_unavailable } = session();
  /** @type {[Element | null, string[] | null]} */
  const [own, all] = await Promise.all([
    objects_unavailable ? null : query("GET", {}, { signal }).catch(unlessDenied),
    admin_read ? get("/buckets", signal).catch(unlessDenied) : null,
  ]);
  if (!own && !all) return null;
  /** @type {Map<string, Bucket>} */
  const buckets = new Map(all?.map((name) => [name, { name }]));
  for (const node of own?.getElementsByTagName("Bucket") ?? []) {
    const name = text(node, "Name");
    buckets.set(name, { name, created: text(node, "CreationDate") });
  }
  return [...buckets.values()].sort((a, b) => (a.name < b.name ? -1 : 1));
}

/**
 * Returns a lookup that fetches a bucket's details when its row is first shown.
 * @param {AbortSignal} signal
 * @param {() => void} redraw
 * @returns {(bucket: Bucket) => Details}
 */
function lazyDetails(signal, redraw) {
  /** @type {Map<string, Details>} */
  const known = new Map();
  /** @param {string} name */
  const load = async (name) => {
    const route = path`/buckets/${name}/usage`;
    const [usage, denied] = await Promise.all([
      session().admin_read ? get(route, signal).catch(() => undefined) : undefined,
      permissions({ bucket: name }, ["s3:DeleteBucket"]),
    ]);
    known.set(name, { usage, undeletable: denied("s3:DeleteBucket") });
    redraw();
  };
  return ({ name }) => {
    const details = known.get(name) ?? { undeletable: "Checking your permissions" };
    if (!known.has(name)) load(name);
    known.set(name, details);
    return details;
  };
}

/**
 * @param {(bucket: Bucket) => Details} details
 * @param {() => unknown} refresh
 * @returns {Column<Bucket>[]}
 */
function columns(details, refresh) {
  /** @type {[string, keyof Usage, typeof bytes][]} */
  const figures = [
    ["Objects", "objects", count],
    ["Size", "bytes", bytes],
    ["Older versions", "older_bytes", bytes],
    ["Open uploads", "part_bytes", bytes],
  ];
  return [
    {
      label: "Name",
      sort: ({ name }) => name,
      cell: ({ name }) =>
        h("a", { class: "entry", href: href(["objects"], { bucket: name }) }, icon("bucket"), name),
    },
    ...(session().admin_read ? figures : []).map(([label, field, format]) => ({
      label,
      numeric: true,
      cell: (/** @type {Bucket} */ bucket) => format(details(bucket).usage?.[field]),
    })),
    { label: "Created", sort: (row) => row.created ?? "", cell: (row) => time(row.created) },
    {
      label: "",
      cell: (bucket) => [
        settingsLink(bucket.name, true),
        rowButton("Delete", bucket.name, details(bucket).undeletable, () =>
          remove(bucket.name, refresh),
        ),
      ],
    },
  ];
}

function openByName() {
  return formDialog({
    title: "Open a bucket",
    fields: [
      { name: "bucket", label: "Bucket", required: true },
      { name: "prefix", label: "Folder", hint: "Optional, such as alice/" },
    ],
    submit: "Open",
    onSubmit: (values) => navigate(href(["objects"], values)),
  });
}

/** @param {() => unknown} refresh */
function create(refresh) {
  const hint = "3 to 63 lower-case letters, digits, dots and hyphens.";
  return formDialog({
    title: "Create a bucket",
    fields: [{ name: "bucket", label: "Name", required: true, hint }],
    submit: "Create",
    onSubmit: async ({ bucket }) => {
      await send("PUT", { bucket });
      toast(`Created the bucket ${bucket}.`);
      await refresh();
    },
  });
}

/**
 * @param {string} bucket
 * @param {() => unknown} refresh
 */
function remove(bucket, refresh) {
  return confirmDialog({
    title: `Delete the bucket ${bucket}?`,
    body: "The bucket must be empty. Its policy, rules and other settings are deleted with it.",
    submit: "Delete bucket",
    danger: true,
    action: async () => {
      await send("DELETE", { bucket });
      toast(`Deleted the bucket ${bucket}.`);
      await refresh();
    },
  });
}
