// The tiers, with the rules that move data to them.

import { get, path, post, readOnly } from "../lib/api.js";
import { confirmDialog, formDialog } from "../lib/dialog.js";
import { h, patch } from "../lib/dom.js";
import { bytes, count } from "../lib/format.js";
import { poll } from "../lib/poll.js";
import { table } from "../lib/table.js";
import { toast } from "../lib/toast.js";
import { badge, button, card, empty, pageHeader } from "../lib/ui.js";
import { inline, literal, rowButton, unencryptedWarning } from "./common.js";
import { rulesCard, watermarksCard } from "./rules.js";

/** @import { Field } from "../lib/form.js" */
/** @import { Page } from "../lib/router.js" */
/** @import { Column } from "../lib/table.js" */
/** @import { Tone } from "../lib/ui.js" */

/**
 * @typedef {object} Tier
 * @property {string} name
 * @property {string} url
 * @property {string | null} endpoint
 * @property {string | null} region
 * @property {string} state
 * @property {string | null} error
 * @property {number} copies
 * @property {number} bytes
 * @property {number} migrated_bytes
 * @property {number} damaged
 * @property {number} queued
 */

/** @type {Record<string, Tone>} */
const TONES = { up: "good", down: "bad" };

/** Each listing contacts every tier. */
const REFRESH_SECONDS = 15;

/** @param {Page} page */
export function render(page) {
  /** @type {Tier[]} */
  let tiers = [];
  const context = { tiers: () => tiers.map(({ name }) => name), refresh: () => refresh() };
  const list = table({
    label: "Tiers",
    key: ({ name }) => name,
    columns: columns(context.refresh),
    empty: () => empty("No tiers", "A tier is a bucket, container or folder outside the cluster."),
  });
  const rules = rulesCard(context);
  const watermarks = h("div");
  page.root.append(
    pageHeader(
      "Tiers and rules",
      "Objects that move to a tier free their space on the drives, and still read as before.",
      button("Add tier", () => edit(refresh), {
        kind: "primary",
        icon: "plus",
        disabled: readOnly(),
      }),
    ),
    card({ title: "Tiers", flush: true }, list.element),
    rules.element,
    watermarks,
  );
  const load = () =>
    Promise.all([
      get("/tiers", page.signal).then((found) => list.set((tiers = found))),
      get("/tiering/rules", page.signal).then((all) => rules.list.set([...all.rules, ...all.pins])),
      get("/tiering/watermarks", page.signal).then((marks) =>
        patch(watermarks, watermarksCard(context, marks)),
      ),
    ]);
  const refresh = poll(page, load, REFRESH_SECONDS);
}

/**
 * @param {() => Promise<void>} refresh
 * @returns {Column<Tier>[]}
 */
function columns(refresh) {
  /** @param {string | null} text */
  const detail = (text) => text && h("div", null, h("small", null, literal(text)));
  return [
    { label: "Name", cell: ({ name }) => h("strong", null, name) },
    { label: "Location", cell: ({ url, endpoint }) => [literal(url), detail(endpoint)] },
    {
      label: "State",
      cell: ({ state, error, damaged }) => [
        inline(
          badge(state, TONES[state] ?? "warn"),
          damaged > 0 && badge(`${count(damaged)} damaged`, "bad"),
        ),
        detail(error),
      ],
    },
    { label: "Copies", numeric: true, cell: (tier) => count(tier.copies) },
    { label: "Size", numeric: true, cell: (tier) => bytes(tier.bytes) },
    { label: "Migrated", numeric: true, cell: (tier) => bytes(tier.migrated_bytes) },
    { label: "Queued", numeric: true, cell: (tier) => count(tier.queued) },
    {
      label: "",
      cell: (tier) => [
        rowButton("Edit", `tier ${tier.name}`, readOnly(), () => edit(refresh, tier)),
        rowButton("Remove", `tier ${tier.name}`, readOnly(), () => remove(refresh, tier.name)),
      ],
    },
  ];
}

/**
 * @param {Tier} [tier]
 * @returns {Field[]}
 */
function fields(tier) {
  const sources = /** @type {[string, string][]} */ ([
    ["", tier ? "The keys below, or unchanged" : "The keys below, if any"],
    ["ambient", "The environment of each gateway"],
    ["none", "None"],
  ]);
  return [
    {
      name: "name",
      label: "Name",
      value: tier?.name,
      required: true,
      hint: "The storage class of migrated objects.",
      attributes: { readonly: Boolean(tier) },
    },
    {
      name: "url",
      label: "URL",
      value: tier?.url,
      required: true,
      hint: "s3://BUCKET, az://CONTAINER, gs://BUCKET or /PATH",
    },
    { name: "endpoint", label: "Endpoint", value: tier?.endpoint ?? "", placeholder: "Default" },
    { name: "region", label: "Region", value: tier?.region ?? "", placeholder: "Default" },
    { name: "source", label: "Credentials", type: "select", options: sources },
    { name: "ca", label: "CA certificates (PEM)", type: "textarea", attributes: { rows: 1 } },
    { name: "access", label: "Access key", hint: "For Azure, the storage account." },
    {
      name: "secret",
      label: "Secret key",
      type: "password",
      hint: "For Google, the JSON key of a service account, without an access key.",
      attributes: { autocomplete: "new-password" },
    },
  ];
}

/** @param {Record<string, string>} values */
function credentials({ source, access, secret }) {
  if (source && (access || secret)) {
    throw new Error("the keys would not be used: clear them, or select them under Credentials");
  }
  if (access) return { keys: { access_key: access, secret_key: secret } };
  return secret ? { secret } : source || undefined;
}

/**
 * Adds a tier, or changes an existing one.
 * @param {() => Promise<void>} refresh
 * @param {Tier} [tier]
 */
function edit(refresh, tier) {
  const text = "The cluster first checks that it can use the tier, and saves nothing otherwise.";
  return formDialog({
    title: tier ? `Edit the tier ${tier.name}` : "Add a tier",
    wide: true,
    intro: [h("p", { class: "muted paired" }, text), unencryptedWarning()],
    fields: fields(tier),
    submit: "Check and save",
    onSubmit: async (values) => {
      const { name, url, endpoint, region, ca } = values;
      const settings = { url, endpoint, region, ca_pem: ca || undefined };
      const body = { ...settings, credentials: credentials(values) };
      await (tier ? post(path`/tiers/${tier.name}`, body) : post("/tiers", { name, ...body }));
      toast(`Saved the tier ${name}.`);
      await refresh();
    },
  });
}

/**
 * @param {() => Promise<void>} refresh
 * @param {string} name
 */
function remove(refresh, name) {
  return confirmDialog({
    title: `Remove the tier ${name}?`,
    body: "The cluster refuses this while the tier holds copies or a rule names it.",
    submit: "Remove",
    danger: true,
    action: () => post(path`/tiers/${name}/remove`).then(refresh),
  });
}
