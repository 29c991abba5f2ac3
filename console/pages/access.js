// Who can use a bucket: its policy, public access block, object ownership and ACL.

import { confirmDialog } from "../lib/dialog.js";
import { h } from "../lib/dom.js";
import { facts } from "../lib/ui.js";
import { literal } from "./common.js";
import { element, text } from "./s3.js";

/** @import { Setting } from "./configuration.js" */

const POLICY_BYTES_MAX = 20 << 10;

/** @type {Setting} */
export const POLICY = {
  title: "Bucket policy",
  subresource: "policy",
  reads: "s3:GetBucketPolicy",
  writes: "s3:PutBucketPolicy",
  describe: ({ source }) =>
    source ? h("pre", { tabindex: 0 }, indented(source)) : h("p", { class: "muted" }, "No policy"),
  editor: ({ source }) => ({
    wide: true,
    fields: [
      {
        name: "policy",
        label: "Document",
        type: "textarea",
        value: source && indented(source),
        hint: "An empty document removes the policy.",
        attributes: { rows: 18 },
      },
    ],
    build: ({ policy = "" }) => policy.trim(),
    confirm: ({ policy = "" }) =>
      Boolean(policy.trim()) ||
      confirmDialog({
        title: "Remove the policy?",
        body: "What it allows and what it denies both end.",
        submit: "Remove",
        danger: true,
        action: () => true,
      }),
  }),
};

/**
 * Indents a policy of one line, unless that would change its content or make it too long.
 * @param {string} source
 */
function indented(source) {
  if (source.trim().includes("\n")) return source;
  const result = JSON.stringify(JSON.parse(source), null, 2);
  const isSame = result.replace(/\s/g, "") === source.replace(/\s/g, "");
  return isSame && new Blob([result]).size <= POLICY_BYTES_MAX ? result : source;
}

const BLOCKS = Object.entries({
  BlockPublicAcls: "Refuse new public ACLs",
  IgnorePublicAcls: "Ignore public ACLs",
  BlockPublicPolicy: "Refuse new public policies",
  RestrictPublicBuckets: "Restrict a public policy to this account",
});

/** @type {Setting} */
export const PUBLIC_ACCESS = {
  title: "Public access block",
  subresource: "publicAccessBlock",
  reads: "s3:GetBucketPublicAccessBlock",
  writes: "s3:PutBucketPublicAccessBlock",
  describe: ({ root }) =>
    facts(BLOCKS.map(([name, label]) => [label, text(root, name) === "true" ? "On" : "Off"])),
  editor: ({ root }) => ({
    fields: BLOCKS.map(([name, label]) => {
      return { name, label, type: "checkbox", value: text(root, name) === "true" };
    }),
    build: (values) => {
      const flags = BLOCKS.map(([name]) => element(name, `${Boolean(values[name])}`)).join("");
      return `<PublicAccessBlockConfiguration>${flags}</PublicAccessBlockConfiguration>`;
    },
  }),
};

/** @type {Record<string, string>} */
const OWNERS = {
  ObjectWriter: "The writer owns an object",
  BucketOwnerPreferred: "The bucket's owner, if the writer grants full control",
  BucketOwnerEnforced: "The bucket's owner owns all objects, and ACLs are off",
};

/** @param {Element} [root] */
function ownership(root) {
  return text(root, "ObjectOwnership") || "ObjectWriter";
}

/** @type {Setting} */
export const OWNERSHIP = {
  title: "Object ownership",
  subresource: "ownershipControls",
  reads: "s3:GetBucketOwnershipControls",
  writes: "s3:PutBucketOwnershipControls",
  describe: ({ root }) => facts([[ownership(root), OWNERS[ownership(root)]]]),
  editor: ({ root }) => {
    const [options, value] = [Object.entries(OWNERS), ownership(root)];
    return {
      fields: [{ name: "owner", label: "Owner", type: "select", options, value }],
      build: ({ owner = "" }) =>
        `<OwnershipControls><Rule>${element("ObjectOwnership", owner)}</Rule></OwnershipControls>`,
    };
  },
};

/** @type {Setting} */
export const ACL = {
  title: "ACL",
  subresource: "acl",
  reads: "s3:GetBucketAcl",
  describe: ({ root }) => {
    const grants = [...(root?.getElementsByTagName("Grant") ?? [])];
    return facts([
      ["Owner", grantee(root?.getElementsByTagName("Owner")[0])],
      ...grants.map(
        (grant) => /** @type {[string, Node]} */ ([text(grant, "Permission"), grantee(grant)]),
      ),
    ]);
  },
};

/** @param {Element} [node] */
function grantee(node) {
  const [id, name] = [text(node, "ID"), text(node, "DisplayName")];
  const group = text(node, "URI").split("/").at(-1);
  return literal(group ? `Group ${group}` : name && name !== id ? `${name} (${id})` : id);
}
