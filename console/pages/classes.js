// Storage classes, and the pools of labelled drives that they can be limited to.

import { get, path, post, readOnly } from "../lib/api.js";
import { confirmDialog, dialog, formDialog } from "../lib/dialog.js";
import { h, patch } from "../lib/dom.js";
import { bytes, capitalized, count, plural } from "../lib/format.js";
import { poll } from "../lib/poll.js";
import { href } from "../lib/router.js";
import { table } from "../lib/table.js";
import { toast } from "../lib/toast.js";
import {
  badge,
  banner,
  button,
  card,
  copyable,
  empty,
  facts,
  pageHeader,
  prose,
} from "../lib/ui.js";
import { badges, notApplied, numberOrNull, rowButton } from "./common.js";

/** @import { Field } from "../lib/form.js" */
/** @import { Page } from "../lib/router.js" */
/** @import { Column } from "../lib/table.js" */

/** @typedef {Record<"survive_enclosures" | "nines" | "max_overhead", number | null>} Intent */

/**
 * @typedef {object} StorageClass
 * @property {string} name
 * @property {string} profile
 * @property {number} overhead
 * @property {string | null} pool
 * @property {string} compression
 * @property {Intent} intent
 * @property {number} survives_enclosures
 * @property {number} nines
 * @property {number} drives
 * @property {number} enclosures
 * @property {number} usable_bytes
 * @property {number} available_bytes
 * @property {number} stored_bytes
 * @property {boolean} writable
 * @property {boolean} meets_intent
 * @property {string[]} problems
 * @property {string[]} notes
 * @property {string[]} buckets
 * @property {boolean} removed
 * @property {boolean} [default] Whether it stores the buckets that name no class.
 */

/**
 * @typedef {object} Pool
 * @property {string} label
 * @property {number} drives
 * @property {number} enclosures
 * @property {number} raw_bytes
 * @property {number} used_bytes
 */

/**
 * @typedef {object} Suggestion
 * @property {string} class
 * @property {string} profile
 * @property {number} saved_bytes
 * @property {number} [usable_bytes_before]
 * @property {number} [usable_bytes_after]
 * @property {string[]} commands
 */

/** @typedef {{classes: StorageClass[], pools: Pool[], suggestions: Suggestion[]}} Catalog */

/** The built-in class. */
export const STANDARD = "STANDARD";

/** Each listing contacts every enclosure. */
const REFRESH_SECONDS = 15;

/** @type {Column<Pool>[]} */
const POOL_COLUMNS = [
  {
    label: "Label",
    cell: ({ label }) => h("a", { href: href(["chains"], { search: label }) }, label),
  },
  { label: "Drives", numeric: true, cell: (pool) => count(pool.drives) },
  { label: "Enclosures", numeric: true, cell: (pool) => count(pool.enclosures) },
  { label: "Raw capacity", numeric: true, cell: (pool) => bytes(pool.raw_bytes) },
  { label: "Used", numeric: true, cell: (pool) => bytes(pool.used_bytes) },
];

/** @param {Page} page */
export function render(page) {
  /** @type {Pool[]} */
  let pools = [];
  const findings = h("div", { class: "stack slot" });
  const classTable = table({
    label: "Classes",
    key: ({ name }) => name,
    columns: classColumns(() => refresh()),
    empty: () => empty("No classes"),
  });
  const map = h("a", { href: href(["chains"]) }, "chain map");
  const poolTable = table({
    label: "Pools",
    key: ({ label }) => label,
    columns: POOL_COLUMNS,
    empty: () => empty("No pools", "Label drives on the ", map, " to limit a class to them."),
  });
  page.root.append(
    pageHeader(
      "Storage classes",
      "A class sets the erasure code, the drives and the compression of its objects.",
      button("Add class", () => add(pools).then(refresh), {
        kind: "primary",
        icon: "plus",
        disabled: readOnly(),
      }),
    ),
    findings,
    card({ title: "Classes", flush: true }, classTable.element),
    card({ title: "Pools", flush: true }, poolTable.element),
  );
  const load = async () => {
    /** @type {Catalog} */
    const { classes, suggestions, ...catalog } = await get("/classes", page.signal);
    patch(findings, classes.map(problems), suggestions.map(suggestionCard));
    classTable.set(classes);
    poolTable.set((pools = catalog.pools));
  };
  const refresh = poll(page, load, REFRESH_SECONDS);
}

/**
 * The classes that take new objects, `STANDARD` first.
 * @param {AbortSignal} [signal]
 */
export async function listClasses(signal) {
  /** @type {Catalog} */
  const { classes } = await get("/classes", signal);
  return classes.filter(({ removed }) => !removed);
}

/**
 * The names of the classes to which a rule can move objects.
 * @param {AbortSignal} [signal]
 */
export async function ruleTargets(signal) {
  return (await listClasses(signal)).map(({ name }) => name).filter((name) => name !== STANDARD);
}

/** @param {StorageClass} one */
function problems({ name, writable, removed, problems }) {
  const tone = writable ? "warn" : "bad";
  return removed ? [] : problems.map((text) => banner(tone, prose(`Class ${name} ${text}`)));
}

/** @param {Suggestion} suggestion */
export function suggestionCard(suggestion) {
  const { class: name, profile, saved_bytes: saved, commands } = suggestion;
  const { usable_bytes_before: before, usable_bytes_after: after } = suggestion;
  const gain = after ? ` from ${bytes(before)} to ${bytes(after)}` : "";
  const freed = saved > 0 ? `, and free about ${bytes(saved)}` : "";
  const text =
    `Profile ${profile} would raise the usable space of class ${name}${gain}${freed}, ` +
    "with at least the same tolerance. To convert its buckets, run:";
  const title = `A wider class would save space in ${name}`;
  return card({ title }, h("p", null, text), copyable(commands.join("\n"), "commands"));
}

/** @param {StorageClass} one */
function state({ removed, writable, meets_intent: meetsIntent, intent }) {
  if (removed) return badge("Removed");
  if (!writable) return badge("Not writable", "bad");
  if (!meetsIntent) return badge("Below intent", "warn");
  return badge(describeIntent(intent) ? "Meets intent" : "Ready", "good");
}

/** @param {Intent} intent */
function describeIntent({ survive_enclosures: survive, nines, max_overhead: overhead }) {
  const parts = [
    survive !== null && `survive the loss of ${plural(survive, "enclosure")}`,
    nines !== null && `${nines} nines`,
    overhead !== null && `overhead at most ${overhead}×`,
  ];
  return capitalized(parts.filter(Boolean).join(", "));
}

/**
 * @param {() => Promise<void>} refresh
 * @returns {Column<StorageClass>[]}
 */
function classColumns(refresh) {
  /** @param {StorageClass} one */
  const name = (one) => {
    const onclick = () => dialog({ title: `Class ${one.name}`, wide: true }, details(one));
    const mark = one.name === STANDARD ? "Default" : `Default; clients see ${STANDARD}`;
    const link = h("button", { type: "button", class: "link", onclick }, one.name);
    return [link, one.default && [" ", badge(mark, "info")]];
  };
  /** @param {StorageClass} one */
  const buttons = (one) => {
    const fixed =
      readOnly() ||
      (one.name === STANDARD && "This class is built in") ||
      (one.default === true && "This is the default class");
    return [
      rowButton("Edit", `class ${one.name}`, readOnly(), () => edit(one).then(refresh)),
      rowButton("Remove", `class ${one.name}`, fixed, () => remove(one.name).then(refresh)),
    ];
  };
  return [
    { label: "Name", cell: name },
    { label: "State", cell: state },
    { label: "Profile", cell: ({ profile }) => profile },
    { label: "Overhead", numeric: true, cell: ({ overhead }) => `${overhead}×` },
    { label: "Pool", cell: ({ pool }) => pool ?? "All drives" },
    { label: "Compression", cell: ({ compression }) => compression },
    { label: "Stored", numeric: true, cell: (one) => bytes(one.stored_bytes) },
    { label: "Available", numeric: true, cell: (one) => bytes(one.available_bytes) },
    { label: "", cell: (one) => !one.removed && buttons(one) },
  ];
}

/** @param {StorageClass} one */
function details(one) {
  const label = one.pool === null ? "" : ` labelled ${one.pool}`;
  return [
    problems(one),
    facts([
      ["Profile", `${one.profile}, overhead ${one.overhead}×`],
      ["Intent", describeIntent(one.intent) || "None"],
      ["Survives the loss of", plural(one.survives_enclosures, "enclosure")],
      ["Durability", `${one.nines.toFixed(2)} nines in a year`],
      ["Drives", `${count(one.drives)}${label} in ${plural(one.enclosures, "enclosure")}`],
      ["Available", `${bytes(one.available_bytes)} of ${bytes(one.usable_bytes)}`],
      ["Compression", one.compression],
      one.buckets.length > 0 && ["Buckets", badges(one.buckets)],
    ]),
    one.notes.map((text) => banner("info", prose(capitalized(text)))),
  ];
}

/**
 * The fields that can be changed after a class was added.
 * @param {StorageClass} [one]
 * @returns {Field[]}
 */
function changeableFields(one) {
  /** @type {(name: keyof Intent, label: string, hint: string) => Field} */
  const number = (name, label, hint) => ({
    name,
    label,
    hint,
    type: "number",
    value: one?.intent[name] ?? "",
    attributes: { min: 1, max: 255, step: name === "max_overhead" ? "any" : 1 },
  });
  return [
    number("survive_enclosures", "Enclosures to survive", "The number that may be lost at once."),
    number("nines", "Durability in nines", "11 is 99.999999999% in a year."),
    number("max_overhead", "Maximum overhead", "Raw bytes for each stored byte, such as 1.4."),
    {
      name: "compression",
      label: "Compression",
      type: "select",
      options: ["off", "zstd"],
      value: one?.compression,
      hint: "Applies to new objects.",
    },
  ];
}

/** @param {Record<string, string>} values */
function changeableValues({ survive_enclosures: survive, nines, max_overhead, compression }) {
  return {
    survive_enclosures: numberOrNull(survive),
    nines: numberOrNull(nines),
    max_overhead: numberOrNull(max_overhead),
    compression,
  };
}

/** @param {Pool[]} pools */
function add(pools) {
  const text = "Give a profile, or state an intent and let the cluster choose the profile.";
  return formDialog({
    title: "Add a class",
    wide: true,
    intro: h("p", { class: "muted paired" }, text),
    fields: [
      { name: "name", label: "Name", required: true, hint: "Sent in x-amz-storage-class." },
      { name: "profile", label: "Profile", hint: "Data and parity fragments, such as 8+3." },
      ...changeableFields(),
      {
        name: "pool",
        label: "Pool",
        type: "select",
        options: [["", "All drives"], ...pools.map(({ label }) => label)],
      },
    ],
    submit: "Preview",
    onSubmit: async (values, { signal }) => {
      const { name, profile, pool } = values;
      const request = { name, pool: pool || null, ...changeableValues(values) };
      const dryRun = { ...request, profile: profile?.trim() || null, dry_run: true };
      /** @type {StorageClass} */
      const planned = await post("/classes", dryRun, signal);
      const added = await confirmDialog({
        title: `Add the class ${name}?`,
        body: [h("p", null, "The profile and the pool of a class never change."), details(planned)],
        submit: "Add",
        parent: signal,
        // If the hardware changes meanwhile, the class still gets the profile that was shown.
        action: () => post("/classes", { ...request, profile: planned.profile }),
      });
      if (!added) throw notApplied();
      toast(`Added the class ${name}.`);
    },
  });
}

/** @param {StorageClass} one */
function edit(one) {
  return formDialog({
    title: `Edit the class ${one.name}`,
    intro: `The profile stays ${one.profile}. The cluster reports when it misses the intent.`,
    fields: changeableFields(one),
    submit: "Save",
    onSubmit: (values) =>
      post(path`/classes/${one.name}`, { ...changeableValues(values), clear_intent: true }),
  });
}

/** @param {string} name */
function remove(name) {
  return confirmDialog({
    title: `Remove the class ${name}?`,
    body:
      "The class takes no new objects, and those in it stay readable and protected. " +
      "The cluster refuses this while a bucket or a rule names the class.",
    submit: "Remove",
    danger: true,
    action: () => post(path`/classes/${name}/remove`),
  });
}
