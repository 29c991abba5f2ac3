// Quotas on the bytes and objects of buckets and users.

import { get, post, readOnly } from "../lib/api.js";
import { confirmDialog, formDialog } from "../lib/dialog.js";
import { h } from "../lib/dom.js";
import { bytes, count, exactBytes, percent } from "../lib/format.js";
import { poll } from "../lib/poll.js";
import { table } from "../lib/table.js";
import { button, card, empty, progress } from "../lib/ui.js";
import { numberOrNull, rowButton } from "./common.js";
import {
  TENANT_FIELDS,
  changes,
  enteredTenant,
  sizeOrNull,
  tenantCell,
  tenantName,
  tenantOf,
} from "./tenants.js";

/** @import { Page } from "../lib/router.js" */
/** @import { Column } from "../lib/table.js" */
/** @import { Tenant } from "./tenants.js" */

/** @typedef {"bytes" | "objects"} Resource */
/** @typedef {{used_bytes: number, used_objects: number}} Usage */
/** @typedef {Tenant & Usage & Record<Resource, number | null>} Quota */

/** The fill at which the shipped alert fires. */
const NEARLY_FULL = 0.9;

/**
 * A panel that lists and edits quotas.
 * @param {Page} page
 * @param {string} [bucket] Restricts the panel to this bucket.
 */
export function quotasCard(page, bucket) {
  /** @param {Quota} quota */
  const buttons = (quota) => {
    const subject = `the quota of ${tenantName(quota)}`;
    return [
      rowButton("Edit", subject, readOnly(), () => edit(tenantOf(quota), quota).then(refresh)),
      rowButton("Remove", subject, readOnly(), () => remove(quota).then(refresh)),
    ];
  };
  const list = table({
    label: "Quotas",
    key: tenantName,
    filter: bucket ? undefined : tenantName,
    pageSize: 15,
    empty: () => empty("No quotas", "A quota limits the bytes or the objects that are stored."),
    columns: [
      { label: "Applies to", sort: tenantName, cell: tenantCell },
      usageColumn("Size", "bytes", bytes),
      usageColumn("Objects", "objects", count),
      { label: "", cell: buttons },
    ],
  });
  const refresh = poll(page, async () => {
    /** @type {Quota[]} */
    const quotas = await get("/quotas", page.signal);
    list.set(quotas.filter((quota) => !bucket || quota.bucket === bucket));
  });
  const set = () => edit(bucket ? { bucket } : null).then(refresh);
  const actions = button("Set quota", set, { small: true, disabled: readOnly() });
  return card({ title: "Quotas", actions, flush: true }, list.element);
}

/**
 * @param {string} label
 * @param {Resource} resource
 * @param {(value: number) => string} format
 * @returns {Column<Quota>}
 */
function usageColumn(label, resource, format) {
  /** @param {Quota} quota */
  const fill = (quota) => {
    const limit = quota[resource];
    return limit === null ? -1 : limit === 0 ? 1 : quota[`used_${resource}`] / limit;
  };
  /** @param {Quota} quota */
  const cell = (quota) => {
    const [used, limit, share] = [format(quota[`used_${resource}`]), quota[resource], fill(quota)];
    if (limit === null) return [used, h("span", { class: "muted" }, " (no limit)")];
    const tone = share >= 1 ? "bad" : share >= NEARLY_FULL ? "warn" : "info";
    return h(
      "div",
      { class: "meter" },
      `${used} of ${format(limit)} (${percent(share)})`,
      progress(share, `${label} of ${tenantName(quota)}`, tone),
    );
  };
  return { label, cell, sort: fill };
}

/**
 * @param {Tenant | null} tenant `null` asks for one.
 * @param {Quota} [quota]
 */
function edit(tenant, quota) {
  const placeholder = quota ? "No limit" : "";
  return formDialog({
    title: tenant ? `Quota of ${tenantName(tenant)}` : "Set a quota",
    intro:
      "Writes are refused once a limit is reached; reads and deletes continue. " +
      (tenant?.bucket ? "" : "A user's quota covers the buckets that the user created."),
    fields: [
      ...(tenant ? [] : TENANT_FIELDS),
      {
        name: "size",
        label: "Size",
        value: exactBytes(quota?.bytes),
        placeholder,
        hint: "Such as 500 GiB or 2 TB.",
      },
      {
        name: "objects",
        label: "Objects",
        type: "number",
        value: quota?.objects ?? "",
        placeholder,
        attributes: { min: 0, max: Number.MAX_SAFE_INTEGER },
      },
    ],
    submit: "Save",
    onSubmit: (values) => {
      const limits = { bytes: sizeOrNull(values.size), objects: numberOrNull(values.objects) };
      return post("/quotas", { ...(tenant ?? enteredTenant(values)), ...changes(limits, quota) });
    },
  });
}

/** @param {Quota} quota */
function remove(quota) {
  return confirmDialog({
    title: `Remove the quota of ${tenantName(quota)}?`,
    body: "No object is deleted, and the quota no longer limits writes.",
    submit: "Remove",
    danger: true,
    action: () => post("/quotas/remove", tenantOf(quota)),
  });
}
