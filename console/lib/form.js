// Forms with labelled fields, a busy state and an error line.

import { h, patch } from "./dom.js";
import { toastError } from "./toast.js";
import { button, errorBanner } from "./ui.js";

/** @import { Attributes, Child } from "./dom.js" */

/**
 * @typedef {object} Field
 * @property {string} name
 * @property {string} label
 * @property {"text" | "password" | "number" | "datetime-local" | "checkbox" | "select"
 *   | "textarea"} [type]
 * @property {string | number | boolean} [value]
 * @property {(string | [string, string])[]} [options] For a select: values, or [value, label].
 * @property {boolean} [required]
 * @property {string} [placeholder]
 * @property {string} [hint]
 * @property {(text: string) => string} [warning] Shown while typing, unless it is empty.
 * @property {Attributes} [attributes] Further attributes, such as `min` or `rows`.
 */

/**
 * @typedef {object} FormOptions
 * @property {Child} [intro] Content above the fields.
 * @property {Field[]} fields
 * @property {Child} [status] Content below the fields.
 * @property {string} submit The label of the submit button.
 * @property {boolean} [danger]
 * @property {string | false} [disabled] The reason why the form cannot be submitted.
 * @property {(values: Record<string, string>) => unknown} onSubmit Receives the text of each
 *   field; a checkbox is `"on"` or `""`. The form shows any error that it throws.
 * @property {() => void} [onCancel]
 */

let nextId = 0;

/** @param {FormOptions} options */
export function form({ intro, fields, status, submit, danger, disabled, onSubmit, onCancel }) {
  const failure = h("div", { class: "slot" });
  const kind = `button ${danger ? "danger" : "primary"}`;
  const send = h("button", { class: kind, disabled: Boolean(disabled), title: disabled }, submit);
  /** @param {SubmitEvent} event */
  const onsubmit = async (event) => {
    event.preventDefault();
    if (send.hasAttribute("aria-busy")) return;
    const data = new FormData(/** @type {HTMLFormElement} */ (event.currentTarget));
    send.setAttribute("aria-busy", "true");
    patch(failure);
    const values = fields.map(({ name }) => [name, `${data.get(name) ?? ""}`]);
    try {
      await onSubmit(Object.fromEntries(values));
    } catch (error) {
      // The user may have left the page of the form in the meantime.
      if (failure.isConnected) patch(failure, errorBanner(error));
      else toastError(error);
    } finally {
      send.removeAttribute("aria-busy");
    }
  };
  return h(
    "form",
    { class: "form", onsubmit },
    intro && h("div", { class: "stack" }, intro),
    fields.map(field),
    status,
    failure,
    h("div", { class: "actions" }, onCancel && button("Cancel", onCancel), send),
  );
}

/**
 * A labelled control.
 * @param {Field} spec
 */
export function field(spec) {
  const id = `field-${nextId++}`;
  const label = h("label", { for: id }, spec.label);
  const input = control(spec, {
    id,
    name: spec.name,
    required: spec.required,
    placeholder: spec.placeholder,
    autocomplete: "off",
    spellcheck: "false",
    "aria-describedby": spec.hint && `${id}-hint`,
    ...spec.attributes,
  });
  const hint = spec.hint && h("small", { id: `${id}-hint` }, spec.hint);
  const warning = spec.warning && h("small", { class: "warn", "aria-live": "polite" });
  input.addEventListener("input", () => {
    if (warning) warning.textContent = spec.warning?.(input.value) ?? "";
  });
  return spec.type === "checkbox"
    ? h("div", { class: "field check" }, input, label, hint)
    : h("div", { class: "field" }, label, input, hint, warning);
}

/**
 * @param {Field} spec
 * @param {Attributes} attributes
 */
function control({ type = "text", value, options = [] }, attributes) {
  if (type === "checkbox") return h("input", { type, checked: Boolean(value), ...attributes });
  if (type === "textarea") return h("textarea", { rows: 10, ...attributes }, `${value ?? ""}`);
  if (type !== "select") return h("input", { type, value, ...attributes });
  const choices = options.map((option) => {
    const [name, label] = typeof option === "string" ? [option, option] : option;
    return h("option", { value: name, selected: name === `${value}` }, label);
  });
  return h("select", attributes, choices);
}
