// Builds elements from the tree that the server parsed a message into. Only the tags below can result.

import { h } from "./dom.js";

const PLAIN = new Set(["em", "strong", "s", "code", "br", "hr", "thead", "tbody", "tr"]);
const DIRECTED = new Set(["p", "ul", "blockquote"]);
const ALIGNMENTS = ["left", "center", "right"];
const LINE_STYLES = ["added", "removed", "hunk", "file"];
const SCHEMES = ["http:", "https:", "mailto:"];

function parseUrl(target) {
  try {
    return new URL(target);
  } catch {
    return null;
  }
}

/** Only the address is clickable, as the browser will read it, so a label cannot disguise it. */
function link(target, label) {
  const url = parseUrl(target);
  const isSafe = url && SCHEMES.includes(url.protocol) && url.origin !== location.origin && !url.username && !url.password;
  const address = isSafe ? h("a", { href: url.href, target: "_blank", rel: "noopener noreferrer", dir: "ltr" }, url.href) : target;
  const isBare = label.length === 1 && [target, target.replace(/^mailto:/, "")].includes(label[0]);
  return isBare || !label.length ? address : [label, " (", address, ")"];
}

const checkbox = (text) => text.replace(/^\[ \] /, "☐ ").replace(/^\[x\] /i, "☑ ");

const caption = (text) => Boolean(text) && h("div", { class: "hint caption" }, text);

function build(node) {
  if (typeof node === "string") return node;
  const { tag, value = "" } = node;
  const children = markdown(node.children);
  const oneOf = (allowed) => allowed.includes(value) && value;
  if (PLAIN.has(tag)) return h(tag, {}, children);
  if (DIRECTED.has(tag)) return h(tag, { dir: "auto" }, children);
  if (/^h[1-6]$/.test(tag)) return h(tag === "h1" ? "h4" : tag === "h2" ? "h5" : "h6", { dir: "auto" }, children);
  switch (tag) {
    case "a": return link(value, children);
    case "image": return [h("span", { class: "hint" }, "Image, not loaded: "), link(value, children.filter(Boolean))];
    case "ol": return h("ol", { dir: "auto", start: /^\d+$/.test(value) && value }, children);
    case "li": return h("li", { value: /^\d+$/.test(value) && value }, children.map((child, index) => (index || typeof child !== "string" ? child : checkbox(child))));
    case "table": return h("div", { class: "scrolls" }, h("table", {}, children));
    case "th": case "td": return h(tag, { class: oneOf(ALIGNMENTS) }, children);
    case "pre": return [caption(value), h("pre", {}, children)];
    case "diff": return [caption(value), h("pre", { class: "diff" }, h("code", {}, children))];
    case "line": return h("span", { class: oneOf(LINE_STYLES) }, children);
    default: return children;
  }
}

export const markdown = (nodes = []) => nodes.map(build);
