// Handles the buttons, and reports the result of each action.

import { post } from "./api.js";
import { compose } from "./compose.js";
import { h, patch } from "./dom.js";
import { changed, state } from "./state.js";
import { button, problemText } from "./widgets.js";

const SUCCESS_MS = 5000;
const toast = document.getElementById("toast");
let timer;

/** The actions that do more than a POST of their target. A handler may reject with `{reason, message, hint}`. */
export const handlers = new Map();

/** Show a result or, without one, remove the last. A failure stays until it is dismissed. */
export function report(outcome, content) {
  clearTimeout(timer);
  if (outcome === "done") timer = setTimeout(() => patch(toast), SUCCESS_MS);
  patch(toast, outcome && h("div", { class: "card", "data-outcome": outcome }, h("div", {}, content), button("Dismiss", "dismiss")));
}

function reportResult({ detail, target, hosts }) {
  if (hosts) {
    const lines = hosts.map((one) => h("div", { class: "hint", "data-state": one.state }, `${one.host}: ${one.sentence}`));
    report(hosts.every((one) => one.state === "done") ? "done" : "partial", [h("strong", {}, target), lines]);
  } else if (detail) {
    report("done", detail);
  }
}

async function request(action, target) {
  const key = `${action} ${target}`;
  if (state.busy.has(key)) return;
  state.busy.add(key);
  try {
    if (handlers.has(action)) await handlers.get(action)(target);
    else reportResult(await post(action, { target }));
  } catch (problem) {
    report("failed", problemText(problem));
  }
  state.busy.delete(key);
  changed();
}

const open = (draft) => compose(draft).catch((problem) => report("failed", problemText(problem)));

export function onClick(event) {
  const { action, target, about } = event.target.closest("[data-action]")?.dataset ?? {};
  if (!action) return;
  const [re, item] = target?.split(" ") ?? [];
  if (action === "compose") open({ to: target });
  else if (action === "compose-reply") open({ method: "reply", re, title: `Reply to ${about.split(" ").at(-1)}` });
  else if (action === "read-notice") open({ method: "read", re, title: `Notice ${about}` });
  else if (action === "compose-answer") open({ method: "answer", re, title: `Answer ${about}` });
  else if (action === "compose-resend") open({ method: "resend", re, item, title: "Resend this task" });
  else if (action === "dismiss") report();
  else if (action === "toggle") state.expanded.delete(target) || state.expanded.add(target);
  else request(action, target);
  changed();
}
