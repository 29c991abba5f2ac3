// The tags of an object.

import { confirmDialog, formDialog } from "../lib/dialog.js";
import { h, patch } from "../lib/dom.js";
import { message } from "../lib/format.js";
import { table } from "../lib/table.js";
import { button, card, empty } from "../lib/ui.js";
import { literal, rowButton } from "./common.js";
import { element, query, send, text } from "./s3.js";

/** @import { Work } from "../lib/dialog.js" */
/** @import { Denied } from "./common.js" */
/** @import { Version } from "./object-actions.js" */

/** @typedef {[name: string, value: string]} Tag */

/**
 * A panel that lists and edits the tags.
 * @param {Version} version
 * @param {Denied} denied
 * @param {AbortSignal} signal
 */
export function tagsCard(version, denied, signal) {
  const disabled = denied(`s3:PutObject${version.versionId ? "Version" : ""}Tagging`);
  const actions = h("div");
  let failure = "";
  /** @type {(work: Work, change: (tags: Map<string, string>) => unknown) => Promise<void>} */
  const apply = (work, change) => update(version, change, work.signal).then(load);
  /** @param {Tag} [tag] */
  const edit = (tag) =>
    formDialog({
      title: tag ? "Edit a tag" : "Add a tag",
      fields: [
        { name: "name", label: "Name", value: tag?.[0], required: true },
        { name: "value", label: "Value", value: tag?.[1] },
      ],
      submit: "Save",
      onSubmit: ({ name = "", value = "" }, work) =>
        apply(work, (tags) => {
          if (tag) tags.delete(tag[0]);
          if (tags.has(name)) throw new Error("a tag with this name exists: edit that tag instead");
          tags.set(name, value);
        }),
    });
  /** @param {Tag} tag */
  const remove = ([name]) =>
    confirmDialog({
      title: "Remove this tag?",
      body: h("p", null, "Policies and lifecycle rules may depend on ", literal(name), "."),
      submit: "Remove",
      danger: true,
      action: (work) => apply(work, (tags) => tags.delete(name)),
    });
  /** @param {Tag} tag */
  const buttons = (tag) => [
    rowButton("Edit", `tag ${tag[0]}`, disabled, () => edit(tag)),
    rowButton("Remove", `tag ${tag[0]}`, disabled, () => remove(tag)),
  ];
  const list = table({
    label: "Tags",
    key: (/** @type {Tag} */ [name]) => name,
    empty: () => (failure ? empty("Cannot read the tags", failure) : empty("No tags")),
    columns: [
      { label: "Name", cell: ([name]) => literal(name) },
      { label: "Value", cell: ([, value]) => literal(value) },
      { label: "", cell: buttons },
    ],
  });
  const load = async () => {
    failure = "";
    list.set(await read(version, signal).catch((error) => ((failure = message(error)), [])));
    const options = { small: true, disabled: disabled || failure };
    patch(actions, button("Add tag", () => edit(), options));
  };
  return { element: card({ title: "Tags", actions, flush: true }, list.element), load };
}

/**
 * @param {Version} version
 * @param {AbortSignal} signal
 * @returns {Promise<Tag[]>}
 */
async function read(version, signal) {
  const root = await query("GET", version, { query: { tagging: "" }, signal });
  return [...root.getElementsByTagName("Tag")].map((tag) => [text(tag, "Key"), text(tag, "Value")]);
}

/**
 * S3 replaces the whole set, so the change applies to the tags as they are now, not as shown.
 * @param {Version} version
 * @param {(tags: Map<string, string>) => unknown} change
 * @param {AbortSignal} signal
 */
async function update(version, change, signal) {
  const tags = new Map(await read(version, signal));
  change(tags);
  const set = [...tags].map(([k, v]) => `<Tag>${element("Key", k)}${element("Value", v)}</Tag>`);
  const body = `<Tagging><TagSet>${set.join("")}</TagSet></Tagging>`;
  await send("PUT", version, { query: { tagging: "" }, body, signal });
}
