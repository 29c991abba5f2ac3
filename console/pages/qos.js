// The limits and guaranteed shares of buckets, users, jobs and repair.

import { get, post, readOnly } from "../lib/api.js";
import { confirmDialog, formDialog } from "../lib/dialog.js";
import { h, patch } from "../lib/dom.js";
import { NONE, bitsWarning, count, exactBytes, parseRate, rate } from "../lib/format.js";
import { poll } from "../lib/poll.js";
import { table } from "../lib/table.js";
import { button, card, empty } from "../lib/ui.js";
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

/** @import { Field } from "../lib/form.js" */
/** @import { Page } from "../lib/router.js" */
/** @import { Column } from "../lib/table.js" */
/** @import { Tenant } from "./tenants.js" */

/** @typedef {"bandwidth" | "requests" | "share" | "default_share"} Setting */
/** @typedef {Tenant & Record<Setting, number | null>} Policy */

/** @type {Column<Policy>[]} */
const COLUMNS = [
  { label: "Applies to", sort: tenantName, cell: tenantCell },
  {
    label: "Bandwidth limit",
    numeric: true,
    cell: ({ bandwidth }) => (bandwidth === null ? NONE : rate(bandwidth)),
  },
  {
    label: "Request limit",
    numeric: true,
    cell: ({ requests }) => (requests === null ? NONE : `${count(requests)}/s`),
  },
  {
    label: "Share",
    numeric: true,
    sort: ({ share }) => share ?? 0,
    cell: ({ share, default_share: usual }) =>
      share !== null ? `${share}%` : usual !== null ? `${usual}% (default)` : NONE,
  },
];

/**
 * A panel that lists and edits QoS policies.
 * @param {Page} page
 * @param {string} [bucket] Restricts the panel to this bucket.
 */
export function qosCard(page, bucket) {
  /** @param {Policy} policy */
  const buttons = (policy) => {
    const subject = `the limits of ${tenantName(policy)}`;
    const isSet = (policy.bandwidth ?? policy.requests ?? policy.share) !== null;
    const unremovable = readOnly() || (!isSet && "The defaults apply");
    const label = policy.built_in ? "Reset" : "Remove";
    return [
      rowButton("Edit", subject, readOnly(), () => edit(tenantOf(policy), policy).then(refresh)),
      rowButton(label, subject, unremovable, () => remove(policy, label).then(refresh)),
    ];
  };
  const list = table({
    label: "Limits and shares",
    key: tenantName,
    filter: bucket ? undefined : tenantName,
    pageSize: 15,
    empty: () => empty("No limits", "A policy limits traffic, or guarantees a share of it."),
    columns: [...COLUMNS, { label: "", cell: buttons }],
  });
  const assigned = h("span", { class: "muted" });
  const refresh = poll(page, async () => {
    /** @type {{policies: Policy[], shares: number}} */
    const { policies, shares } = await get("/qos", page.signal);
    list.set(policies.filter((policy) => !bucket || policy.bucket === bucket));
    patch(assigned, `Shares that are set: ${shares}%`);
  });
  const set = () => edit(bucket ? { bucket } : null).then(refresh);
  const actions = [assigned, button("Set limits", set, { small: true, disabled: readOnly() })];
  return card({ title: "Limits and shares", actions, flush: true }, list.element);
}

/**
 * @param {Policy} [policy]
 * @returns {Field[]}
 */
function fields(policy) {
  /** @type {Field} */
  const share = {
    name: "share",
    label: "Guaranteed share (%)",
    type: "number",
    value: policy?.share ?? "",
    placeholder: policy && `${policy.default_share ?? "None"}`,
    hint: "Applies while others compete. An unused share goes to the others.",
    attributes: { min: 1, max: 100 },
  };
  if (policy?.built_in === "repair") return [share];
  const placeholder = policy && "No limit";
  return [
    {
      name: "bandwidth",
      label: "Bandwidth per second",
      value: exactBytes(policy?.bandwidth),
      placeholder,
      hint: "Uploads and downloads together, such as 100 MiB.",
      warning: bitsWarning,
    },
    {
      name: "requests",
      label: "Requests per second",
      type: "number",
      value: policy?.requests ?? "",
      placeholder,
      attributes: { min: 1, max: Number.MAX_SAFE_INTEGER },
    },
    share,
  ];
}

/**
 * @param {Tenant | null} tenant `null` asks for one.
 * @param {Policy} [policy]
 */
function edit(tenant, policy) {
  return formDialog({
    title: tenant ? `Limits and share of ${tenantName(tenant)}` : "Set limits and a share",
    intro: !tenant?.built_in && "Requests above a limit wait, and are refused if the wait is long.",
    fields: [...(tenant ? [] : TENANT_FIELDS), ...fields(policy)],
    submit: "Save",
    onSubmit: (values) => {
      const ambiguity = bitsWarning(values.bandwidth ?? "");
      if (ambiguity) throw new Error(ambiguity);
      const wanted = {
        bandwidth: sizeOrNull(values.bandwidth, parseRate),
        requests: numberOrNull(values.requests),
        share: numberOrNull(values.share),
      };
      return post("/qos", { ...(tenant ?? enteredTenant(values)), ...changes(wanted, policy) });
    },
  });
}

/**
 * @param {Policy} policy
 * @param {string} submit
 */
function remove(policy, submit) {
  return confirmDialog({
    title: `${submit} the limits of ${tenantName(policy)}?`,
    body: policy.built_in
      ? `The share returns to ${policy.default_share}%, without limits.`
      : "Its traffic is then neither limited nor guaranteed.",
    submit,
    danger: true,
    action: () => post("/qos/remove", tenantOf(policy)),
  });
}
