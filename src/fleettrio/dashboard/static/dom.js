// Builds and updates DOM nodes. Strings only ever become text nodes or attribute values.

function fill(element, attributes, children) {
  for (const [name, value] of Object.entries(attributes)) {
    if (value !== false && value != null) element.setAttribute(name, value === true ? "" : value);
  }
  element.append(...present(children));
  return element;
}

const present = (children) => [children].flat(Infinity).filter(Boolean);

/** Create an HTML element. Falsy children are omitted. */
export const h = (tag, attributes, ...children) => fill(document.createElement(tag), attributes, children);

/** Create an SVG element. */
export const svg = (tag, attributes, ...children) =>
  fill(document.createElementNS("http://www.w3.org/2000/svg", tag), attributes, children);

const lazies = new WeakMap();

/** Let `patch` fill an empty element with the nodes from `build`, which it calls only if `version` has changed. */
export function lazy(element, version, build) {
  element.dataset.lazy = "";
  lazies.set(element, { version, build });
  return element;
}

/** Fill the lazy elements of a new node. */
function expand(node) {
  if (lazies.has(node)) patch(node, lazies.get(node).build());
  else for (const inner of node.querySelectorAll?.("[data-lazy]") ?? []) expand(inner);
  return node;
}

const keyOf = (node) => node.dataset?.key;

/**
 * Make the children of `parent` equal to `nodes`. Existing nodes are reused, matched by `data-key` or else by
 * position, so that focus, text selection and scroll position survive an update.
 */
export function patch(parent, ...nodes) {
  const wanted = present(nodes).map((node) => (typeof node === "string" ? new Text(node) : node));
  const keys = new Set(wanted.map(keyOf));
  const keyed = new Map();
  for (const child of [...parent.children].filter(keyOf)) {
    if (keys.has(keyOf(child))) keyed.set(keyOf(child), child);
    else child.remove();
  }
  let cursor = parent.firstChild;
  for (const node of wanted) {
    const old = keyOf(node) ? keyed.get(keyOf(node)) : cursor && !keyOf(cursor) && cursor;
    keyed.delete(keyOf(node));
    const next = old?.nodeName === node.nodeName ? update(old, node) : expand(node);
    if (next === cursor) cursor = cursor.nextSibling;
    else parent.insertBefore(next, cursor);
  }
  while (cursor) {
    const stale = cursor;
    cursor = cursor.nextSibling;
    stale.remove();
  }
}

function update(old, node) {
  const next = lazies.get(node);
  if (old.nodeType === Node.TEXT_NODE) {
    if (old.data !== node.data) old.data = node.data;
  } else if (next ? next.version !== lazies.get(old)?.version : !old.isEqualNode(node)) {
    for (const name of old.getAttributeNames()) if (!node.hasAttribute(name)) old.removeAttribute(name);
    for (const { name, value } of node.attributes) if (old.getAttribute(name) !== value) old.setAttribute(name, value);
    lazies.set(old, next);
    patch(old, next ? next.build() : [...node.childNodes]);
  }
  return old;
}
