// The default encryption and the object lock of a bucket.

import { confirmDialog } from "../lib/dialog.js";
import { h } from "../lib/dom.js";
import { plural } from "../lib/format.js";
import { banner, facts } from "../lib/ui.js";
import { literal } from "./common.js";
import { element, parent, text } from "./s3.js";

/** @import { Setting } from "./configuration.js" */

/** @type {Record<string, string>} */
const ALGORITHMS = { "": "Off", AES256: "SSE-S3", "aws:kms": "SSE-KMS" };
const UNITS = ["Days", "Years"];

/** @type {Setting} */
export const ENCRYPTION = {
  title: "Default encryption",
  subresource: "encryption",
  reads: "s3:GetEncryptionConfiguration",
  writes: "s3:PutEncryptionConfiguration",
  describe: ({ root }) => {
    const algorithm = text(root, "SSEAlgorithm");
    return facts([
      ["New objects", ALGORITHMS[algorithm]],
      algorithm === "aws:kms" && ["KMS key", literal(text(root, "KMSMasterKeyID") || "default")],
      ["SSE-C", text(root, "EncryptionType") === "SSE-C" ? "Refused" : "Allowed"],
    ]);
  },
  editor: ({ root }) => ({
    intro: "The default applies to new objects whose request names no encryption.",
    fields: [
      {
        name: "algorithm",
        label: "Encryption",
        type: "select",
        options: Object.entries(ALGORITHMS),
        value: text(root, "SSEAlgorithm"),
      },
      {
        name: "key",
        label: "KMS key",
        value: text(root, "KMSMasterKeyID"),
        placeholder: "default",
        hint: "Only for SSE-KMS. Uploads fail if the key does not exist.",
      },
      {
        name: "block",
        label: "Refuse SSE-C",
        type: "checkbox",
        value: text(root, "EncryptionType") === "SSE-C",
      },
    ],
    build: ({ algorithm = "", key = "", block }) => {
      if (!algorithm && !block) return "";
      const id = algorithm === "aws:kms" && key.trim() ? element("KMSMasterKeyID", key.trim()) : "";
      const blocked = block ? "SSE-C" : text(root, "EncryptionType") && "NONE";
      const rule = [
        algorithm &&
          parent("ApplyServerSideEncryptionByDefault", element("SSEAlgorithm", algorithm), id),
        element("BucketKeyEnabled", text(root, "BucketKeyEnabled") || "false"),
        blocked && parent("BlockedEncryptionTypes", element("EncryptionType", blocked)),
      ];
      return parent("ServerSideEncryptionConfiguration", parent("Rule", ...rule));
    },
  }),
};

/** @type {Setting} */
export const LOCK = {
  title: "Object lock",
  subresource: "object-lock",
  reads: "s3:GetBucketObjectLockConfiguration",
  writes: "s3:PutBucketObjectLockConfiguration",
  describe: ({ root }) => {
    const { mode, period, unit } = retention(root);
    return facts([
      ["State", root ? "Enabled" : "Off"],
      Boolean(root) && ["Default retention", mode ? `${mode} for ${span(period, unit)}` : "None"],
    ]);
  },
  editor: ({ root }) => {
    const now = retention(root);
    return {
      intro: root
        ? "The default retention applies to new versions. Existing ones keep theirs."
        : "Saving enables object lock. Enable versioning first, on the page of the objects.",
      fields: [
        {
          name: "mode",
          label: "Default retention",
          type: "select",
          options: [["", "None"], "GOVERNANCE", "COMPLIANCE"],
          value: now.mode,
        },
        { name: "period", label: "Period", type: "number", value: now.period },
        { name: "unit", label: "Unit", type: "select", options: UNITS, value: now.unit },
      ],
      build: ({ mode, period = "", unit = "" }) => {
        if (mode && !(Number(period) >= 1)) throw new Error("enter a period of at least 1");
        const content = mode ? [element("Mode", mode), element(unit, Number(period))] : null;
        const rule = content ? parent("Rule", parent("DefaultRetention", ...content)) : "";
        return parent("ObjectLockConfiguration", element("ObjectLockEnabled", "Enabled"), rule);
      },
      confirm: ({ mode, period = "", unit = "" }) =>
        confirmLock(!root, mode === "COMPLIANCE" && span(period, unit)),
    };
  },
};

/**
 * @param {boolean} enables
 * @param {string | false} compliance The period of a retention that nobody can end.
 */
function confirmLock(enables, compliance) {
  if (!enables && !compliance) return true;
  const kept = `Nobody, not even the root user, can delete a new version for ${compliance}.`;
  return confirmDialog({
    title: "This cannot be undone",
    body: [
      enables && h("p", null, "Neither object lock nor versioning can be turned off again."),
      compliance && banner("warn", kept),
    ],
    submit: enables ? "Enable object lock" : "Set COMPLIANCE retention",
    danger: true,
    action: () => true,
  });
}

/** @param {Element} [root] */
function retention(root) {
  const unit = text(root, "Years") ? "Years" : "Days";
  return { mode: text(root, "Mode"), period: text(root, unit), unit };
}

/**
 * @param {string} period
 * @param {string} unit
 */
function span(period, unit) {
  return plural(Number(period), unit === "Years" ? "year" : "day");
}
