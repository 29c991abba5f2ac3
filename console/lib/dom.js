// Builds and updates the DOM. Strings always become text nodes, so data is never parsed as markup.

/** @typedef {Node | string | number | false | null | undefined} Leaf */
/** @typedef {Leaf | readonly (Leaf | readonly (Leaf | readonly Leaf[])[])[]} Child */
/** @typedef {(event: any) => unknown} Handler */
/** @typedef {string | number | boolean | null | undefined} Value */
/**
 * Attributes by name. `true` sets an empty attribute; `false`, `null` and `undefined` omit it.
 * `onclick` and the like take a function, `style` takes an object of CSS properties, and `key`
 * identifies the element among its siblings for `patch`.
 * @typedef {Record<string, Value | Handler | Record<string, string>>} Attributes
 */

/** @type {WeakMap<Node, Record<string, Handler>>} */
const handlers = new WeakMap();

/**
 * Creates an HTML element.
 * @template {keyof HTMLElementTagNameMap} Tag
 * @param {Tag} tag
 * @param {Attributes | null} [attributes]
 * @param {Child[]} children
 * @returns {HTMLElementTagNameMap[Tag]}
 */
export function h(tag, attributes, ...children) {
  return fill(document.createElement(tag), attributes ?? {}, children);
}

/**
 * Creates an SVG element.
 * @param {keyof SVGElementTagNameMap} tag
 * @param {Attributes | null} [attributes]
 * @param {Child[]} children
 * @returns {SVGElement}
 */
export function svg(tag, attributes, ...children) {
  const element = document.createElementNS("http://www.w3.org/2000/svg", tag);
  return fill(element, attributes ?? {}, children);
}

/**
 * Makes the content of `parent` equal to `children`. Elements with the same tag and `key` are
 * updated in place, so they keep their focus, scroll position and typed text. A handler must
 * therefore use `event.currentTarget`, and elements that the caller holds on to, such as a table
 * or a form, belong outside the patched region.
 * @param {Element} parent
 * @param {Child[]} children
 */
export function patch(parent, ...children) {
  reconcile(parent, nodes(children));
}

/**
 * @template {HTMLElement | SVGElement} T
 * @param {T} element
 * @param {Attributes} attributes
 * @param {Child[]} children
 */
function fill(element, attributes, children) {
  /** @type {Record<string, Handler>} */
  const events = {};
  for (const [name, value] of Object.entries(attributes)) {
    if (value === false || value === null || value === undefined) continue;
    if (typeof value === "function") {
      events[name.slice(2)] = value;
    } else if (typeof value === "object") {
      for (const [property, text] of Object.entries(value)) {
        element.style.setProperty(property, text);
      }
    } else {
      element.setAttribute(name === "key" ? "data-key" : name, value === true ? "" : `${value}`);
    }
  }
  listen(element, events);
  for (const node of nodes(children)) element.append(node);
  return element;
}

/**
 * @param {Element} element
 * @param {Record<string, Handler>} events
 */
function listen(element, events) {
  handlers.set(element, events);
  for (const type of Object.keys(events)) element.addEventListener(type, dispatch);
}

/** @param {Event} event */
function dispatch(event) {
  handlers.get(/** @type {Node} */ (event.currentTarget))?.[event.type]?.(event);
}

/**
 * @param {Child[]} children
 * @returns {Node[]}
 */
function nodes(children) {
  return /** @type {Leaf[]} */ (children.flat(4))
    .filter((child) => child !== false && child !== null && child !== undefined && child !== "")
    .map((child) => (child instanceof Node ? child : document.createTextNode(`${child}`)));
}

/** @param {Node} node */
function identity(node) {
  return `${node.nodeName} ${node instanceof Element ? node.getAttribute("data-key") : ""}`;
}

/**
 * @param {Element} parent
 * @param {Node[]} wanted
 */
function reconcile(parent, wanted) {
  /** @type {Map<string, ChildNode[]>} */
  const spare = new Map();
  for (const node of parent.childNodes) {
    const alike = spare.get(identity(node));
    if (alike) alike.push(node);
    else spare.set(identity(node), [node]);
  }
  const result = wanted.map((node) => {
    const old = spare.get(identity(node))?.shift();
    if (old && old !== node) update(old, node);
    return old ?? node;
  });
  for (const unused of spare.values()) unused.forEach((node) => node.remove());
  const focused = document.activeElement;
  let next = parent.firstChild;
  for (const node of result) {
    if (node === next) next = next.nextSibling;
    else parent.insertBefore(node, next);
  }
  // Moving an element takes the focus from it.
  if (focused !== document.activeElement && focused instanceof HTMLElement) {
    focused.focus({ preventScroll: true });
  }
}

/**
 * @param {Node} old
 * @param {Node} fresh
 */
function update(old, fresh) {
  if (!(old instanceof HTMLElement || old instanceof SVGElement) || !(fresh instanceof Element)) {
    if (old.nodeValue !== fresh.nodeValue) old.nodeValue = fresh.nodeValue;
    return;
  }
  for (const name of old.getAttributeNames()) {
    const opened = name === "open" && old instanceof HTMLDetailsElement;
    if (!fresh.hasAttribute(name) && !opened) old.removeAttribute(name);
  }
  for (const name of fresh.getAttributeNames()) {
    const value = fresh.getAttribute(name) ?? "";
    if (old.getAttribute(name) === value) continue;
    // The content security policy forbids setting the style attribute.
    if (name === "style") old.style.cssText = value;
    else old.setAttribute(name, value);
  }
  if (old instanceof HTMLInputElement && old.type === "checkbox") {
    old.checked = fresh.hasAttribute("checked");
  }
  listen(old, handlers.get(fresh) ?? {});
  reconcile(old, [...fresh.childNodes]);
}
