// Identity policies, and a check of what they allow.

import { get, post, readOnly } from "../lib/api.js";
import { dialog, formDialog } from "../lib/dialog.js";
import { h, patch } from "../lib/dom.js";
import { form } from "../lib/form.js";
import { poll } from "../lib/poll.js";
import { table } from "../lib/table.js";
import { toast } from "../lib/toast.js";
import { badge, banner, button, card, empty, pageHeader } from "../lib/ui.js";
import { badges, inline, rowButton } from "./common.js";
import { removeButton } from "./identity-actions.js";

/** @import { Field } from "../lib/form.js" */
/** @import { Page } from "../lib/router.js" */
/** @import { Refresh } from "./identity-actions.js" */

/**
 * @typedef {object} Policy
 * @property {string} name
 * @property {boolean} built_in
 * @property {string[]} attached_to
 * @property {string} document
 * @property {string | null} [warning] Describes a Deny that can never apply.
 */

const REFRESH_SECONDS = 15;
const EXAMPLE = {
  Version: "2012-10-17",
  Statement: [
    {
      Effect: "Allow",
      Action: ["s3:GetObject", "s3:ListBucket"],
      Resource: ["arn:aws:s3:::BUCKET", "arn:aws:s3:::BUCKET/*"],
    },
  ],
};

/** @param {Page} page */
export function render(page) {
  const reload = () => refresh();
  /** @param {Policy} policy */
  const name = (policy) => {
    const link = h("button", { class: "link", onclick: () => show(policy) }, policy.name);
    const warning = policy.warning && badge("Ineffective Deny", "warn");
    return inline(link, policy.built_in && badge("Built in"), warning);
  };
  /** @param {Policy} policy */
  const buttons = (policy) =>
    !policy.built_in && [
      rowButton("Edit", `policy ${policy.name}`, readOnly(), () => edit(reload, policy)),
      removeButton("policy", policy.name, reload),
    ];
  const list = table({
    label: "Policies",
    key: (/** @type {Policy} */ policy) => policy.name,
    filter: (policy) => [policy.name, ...policy.attached_to].join(" "),
    pageSize: 15,
    empty: () => empty("No policies"),
    columns: [
      { label: "Name", sort: (policy) => policy.name, cell: name },
      { label: "Attached to", cell: ({ attached_to }) => badges(attached_to, "info") },
      { label: "", cell: buttons },
    ],
  });
  page.root.append(
    pageHeader(
      "Policies",
      ["Attach policies on the page ", h("a", { href: "#/users" }, "Users and keys"), "."],
      button("Add policy", () => edit(reload), {
        kind: "primary",
        icon: "plus",
        disabled: readOnly(),
      }),
    ),
    card({ flush: true }, list.element),
    accessCheck(),
  );
  const refresh = poll(page, () => get("/policies", page.signal).then(list.set), REFRESH_SECONDS);
}

/** @param {Policy} policy */
function show({ name, document, warning }) {
  const text = JSON.stringify(JSON.parse(document), null, 2);
  const note = warning && banner("warn", warning);
  dialog({ title: `Policy ${name}`, wide: true }, note, h("pre", { tabindex: 0 }, text));
}

/**
 * Adds a policy, or replaces the text of an existing one.
 * @param {Refresh} refresh
 * @param {Policy} [policy]
 */
function edit(refresh, policy) {
  /** @type {Field} */
  const text = {
    name: "document",
    label: "Document",
    type: "textarea",
    value: policy?.document ?? JSON.stringify(EXAMPLE, null, 2),
    required: true,
    attributes: { rows: 18 },
  };
  const holders = policy?.attached_to ?? [];
  return formDialog({
    title: policy ? `Edit the policy ${policy.name}` : "Add a policy",
    wide: true,
    intro: (policy?.warning || holders.length > 0) && [
      policy?.warning && banner("warn", policy.warning),
      holders.length > 0 && inline("A change applies at once to", badges(holders, "info")),
    ],
    fields: policy ? [text] : [{ name: "name", label: "Name", required: true }, text],
    submit: "Save",
    onSubmit: async ({ name = policy?.name, document }) => {
      /** @type {Policy} */
      const saved = await post("/policies", { name, document, replace: Boolean(policy) });
      toast(`Saved the policy ${name}.`);
      if (saved.warning) show(saved);
      await refresh();
    },
  });
}

function accessCheck() {
  const result = h("div", { class: "slot" });
  const question = form({
    fields: [
      { name: "user", label: "User", required: true },
      { name: "action", label: "Action", required: true, value: "s3:GetObject" },
      { name: "resource", label: "Resource", required: true, placeholder: "BUCKET/KEY, or an ARN" },
    ],
    submit: "Check",
    onSubmit: async (values) => {
      patch(result);
      const { allowed, resource, reason } = await post("/explain", values);
      const verdict = h("strong", null, allowed ? "Allowed" : "Denied");
      patch(result, banner(allowed ? "good" : "warn", verdict, ` on ${resource}: ${reason}`));
    },
  });
  question.classList.add("one-line");
  return card({ title: "Check access" }, question, result);
}
