// The daemon's list of what needs the operator, in its order, with the buttons that resolve or open each item.

import { handlers } from "./actions.js";
import { post } from "./api.js";
import { h } from "./dom.js";
import { changed, state } from "./state.js";
import { age, agentLink, agentUrl, badge, button, conversationUrl, count, empty, isDaemon, linkButton, name, problemText, runUrl, shorten, time } from "./widgets.js";

/** Few enough are shown to leave room for the agents on the first screen. */
const phone = matchMedia("(max-width: 640px)");
phone.addEventListener("change", changed);

const reference = (item) => `${item.msg_id}@${item.host}`;
const isHere = (item) => item.host === state.daemon.host;
const resume = ({ target }) => (target ? button("Resume", "resume", target, target) : button("Resume", "resume-all"));

/** A reply decides a permission request, so that is opened in its conversation. */
const messageButtons = (item) => [
  isDaemon(item.agent) ? button("Read", "read-notice", reference(item), `from ${item.agent}`)
    : isHere(item) && item.preview.startsWith("Permission needed")
    ? linkButton("Review", conversationUrl(item.trace_id), `the request of ${item.agent}`)
    : button(isHere(item) ? "Reply" : "Read", "compose-reply", reference(item), isHere(item) ? `to ${item.agent}` : `from ${item.agent}`),
  button("Mark read", "mark-read", reference(item)),
];

function stallButton(item) {
  if (item.target) return linkButton("Review", agentUrl(item.target), item.target);
  return item.trace_id ? linkButton("Review", conversationUrl(item.trace_id), `the task for ${item.agent}`) : button("Show pool", "show-activity");
}

/** For each kind: the state that gives its badge a colour, the badge's label, and the buttons. */
const KINDS = new Map(Object.entries({
  unreached: ["unknown", "unreached", () => null],
  question: ["blocked", "question", (item) => button("Answer", "compose-answer", reference(item), item.agent)],
  blocked: ["blocked", "blocked", (item) => linkButton("Review", agentUrl(item.agent), `the dialog of ${item.agent}`)],
  unavailable: ["blocked", "unavailable", resume],
  held: ["paused", "held", resume],
  stalled: ["paused", "stalled", stallButton],
  inactive: ["paused", "inactive", (item) => linkButton("Review", agentUrl(item.agent), `the task of ${item.agent}`)],
  run: ["working", "run", (item) => linkButton("Review", runUrl(item.id), `the run ${item.target}`)],
  unfetched: ["paused", "unfetched", () => null],
  task: ["failed", "unanswered", (item) => button("Resend", "compose-resend", `${reference(item)} ${item.id}`, `the task for ${item.agent}`)],
  unknown: ["unknown", "unknown", () => null],
  message: ["working", "unread", messageButtons],
  more: ["", "more", (item) => button("Dismiss all of that kind", "dismiss-items", item.id)],
}));
const kindOf = (item) => KINDS.get(item.kind) ?? ["", item.kind, () => null];
const canDismiss = (item) => !["unreached", "more"].includes(item.kind);

function sentence({ text, agent }) {
  const start = agent ? text.indexOf(agent) : -1;
  return start < 0 ? name(text) : [text.slice(0, start), h("strong", {}, agentLink(agent)), name(text.slice(start + agent.length))];
}

function row(item) {
  const [tone, label, buttons] = kindOf(item);
  const excerpt = name(item.preview || "Open the conversation");
  return h("li", { "data-key": item.id, "data-kind": item.kind, "data-about": item.msg_id || item.agent || item.host },
    badge(tone, label),
    h("div", { class: "content" }, sentence(item),
      h("span", { class: "hint" }, item.since > 0 && ` · ${age(item.since)}`, item.until > 0 && [" · until ", time(item.until)])),
    h("div", { class: "more-text" },
      ["unreached", "unfetched"].includes(item.kind) ? h("code", { title: item.preview }, item.command)
      : item.trace_id ? h("a", { class: "excerpt", href: conversationUrl(item.trace_id) }, excerpt)
      : item.preview && excerpt),
    h("div", { class: "actions" }, buttons(item), canDismiss(item) &&
      h("button", { type: "button", class: "quiet", "data-action": "dismiss-items", "data-target": item.id, title: "Dismiss", "aria-label": `Dismiss: ${item.text}` }, "×")));
}

export const attentionCount = () => (state.attention ?? []).reduce((sum, item) => sum + (item.kind === "more" ? item.count : 1), 0);

export function attention() {
  const { attention: items, attention_error: problem } = state;
  const [shown, more] = shorten(items ?? [], phone.matches ? 3 : 5, "attention");
  const rest = Map.groupBy(items?.slice(shown.length) ?? [], (item) => kindOf(item)[1]);
  more?.append(...[...rest].map(([label, { length }]) => h("span", { class: "hint" }, `+${length} ${label}`)));
  const dismissible = shown.filter(canDismiss);
  return [
    h("div", { class: "heading" }, h("h2", {}, "Needs attention"),
      problem && items && h("span", { class: "hint" }, "out of date"),
      more && !rest.size && h("div", { class: "actions" }, button(`Dismiss ${count(dismissible.length, "item")}`, "dismiss-items", dismissible.map((item) => item.id).join(" ")))),
    h("div", { class: "card" },
      problem && !state.fleet_error && problemText(problem),
      shown.length ? h("ul", { class: "needs" }, shown.map(row))
        : !problem && empty(items ? "Nothing, on this host or those that it manages." : "Asking the hosts…"),
      more),
  ];
}

handlers.set("dismiss-items", (target) => post("dismiss", { target }));
handlers.set("show-activity", () => document.getElementById("activity").scrollIntoView());
