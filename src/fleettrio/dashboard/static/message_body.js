// The text of a message: formatted, folded if it is very long, or as its exact source.

import { handlers, report } from "./actions.js";
import { get } from "./api.js";
import { h, lazy } from "./dom.js";
import { markdown } from "./markdown.js";
import { changed, state } from "./state.js";
import { button, count, problemText } from "./widgets.js";

const BATCH = 50;
const MAX_CACHED = 5000;
const RETRY_MS = 2000;
const LASTING = ["not-kept", "no-body"];

/** Results by request and message id. A text never changes, so they outlast navigation. */
const cache = new Map();
const wanted = new Set();
let isFetching = false;

function store(key, result) {
  cache.set(key, result);
  if (cache.size > MAX_CACHED) cache.delete(cache.keys().next().value);
  if (result?.problem && !LASTING.includes(result.problem.reason)) setTimeout(() => cache.delete(key), RETRY_MS);
  changed();
}

async function fetchWanted() {
  await null; // the current redraw adds the rest of the batch
  while (wanted.size) {
    const ids = [...wanted].slice(0, BATCH);
    const results = await get("bodies", ids.join(" ")).catch((problem) => Object.fromEntries(ids.map((id) => [id, { problem }])));
    for (const [id, result] of Object.entries(results)) {
      wanted.delete(id);
      store(`bodies ${id}`, result);
    }
  }
  isFetching = false;
}

/** Return the result of a request, or nothing until it is known. Folded texts are requested in batches. */
function result(request, id) {
  const key = `${request} ${id}`;
  if (cache.has(key)) return cache.get(key);
  if (request === "bodies") {
    wanted.add(id);
    if (!isFetching) fetchWanted();
    isFetching = true;
  } else {
    cache.set(key, null);
    get(request, id).catch((problem) => ({ problem })).then((loaded) => store(key, loaded));
  }
  return null;
}

const HIDDEN = /(?![\t\n\u200d])[\p{Cc}\p{Cf}\p{Zl}\p{Zp}]/gu;

function reveal(character) {
  const code = character.codePointAt(0);
  return code < 0x20 ? String.fromCodePoint(0x2400 + code) : `⟨U+${code.toString(16).toUpperCase().padStart(4, "0")}⟩`;
}

function source(id, { text, is_exact: isExact }) {
  const shown = text.replace(HIDDEN, reveal);
  return [
    h("pre", { class: "source" }, shown),
    shown !== text && h("div", { class: "hint" }, "Control characters are shown as symbols. Copy includes the characters themselves."),
    !isExact && h("div", { class: "hint" }, "This is not UTF-8 text. For its bytes, run ", h("code", {}, `fleettrio show ${id.slice(-8)} --body > FILE`)),
  ];
}

function content(id, request, loaded, preview) {
  if (!loaded || loaded.problem) {
    const problem = loaded?.problem;
    const isComplete = problem?.reason === "not-kept" && preview && !preview.endsWith("…");
    const note = problem?.reason === "not-kept" ? h("div", { class: "hint" }, "This host did not keep the full text.") : problem && problemText(problem);
    return [h("div", { class: "prose pending" }, h("p", { dir: "auto" }, preview)), !isComplete && note];
  }
  if (request === "source") return source(id, loaded);
  return h("div", { class: `prose markdown${loaded.omitted_chars ? " folded" : ""}` }, markdown(loaded.nodes));
}

function current(id) {
  const chosen = ["source", "whole-body"].find((request) => state.expanded.has(`${request} ${id}`) && result(request, id));
  return [chosen ?? "bodies", result(chosen ?? "bodies", id)];
}

/** A value that changes whenever `messageBody` or `sourceButtons` would. */
export function bodyVersion(id) {
  const [request, loaded] = current(id);
  return `${request} ${id} ${loaded ? (loaded.problem?.reason ?? "loaded") : "loading"}`;
}

/** The text of a message that this host has stored. `preview` is shown until it has been loaded. */
export function messageBody(id, preview = "") {
  const [request, loaded] = current(id);
  const fold = request === "whole-body" ? "Show less" : loaded?.omitted_chars && `Show ${count(loaded.omitted_chars, "more character")}`;
  return lazy(h("div", { class: "message-body" }), bodyVersion(id), () => [
    content(id, request, loaded, preview),
    fold && h("div", { class: "fold" }, button(fold, "toggle", `whole-body ${id}`)),
  ]);
}

/** The buttons that switch a message to its source and copy that. */
export function sourceButtons(id) {
  const [request, loaded] = current(id);
  const isSource = request === "source";
  return (isSource || !loaded?.problem) && h("span", { class: "source-buttons" },
    isSource && !loaded.problem && button("Copy", "copy-source", id),
    button(isSource ? "Formatted" : "Source", "toggle", `source ${id}`));
}

handlers.set("copy-source", async (id) => {
  try {
    await navigator.clipboard.writeText(cache.get(`source ${id}`).text);
  } catch {
    throw { reason: "no-clipboard", message: "the browser did not allow copying", hint: "select the text and copy it instead" };
  }
  report("done", "Copied the source.");
});
