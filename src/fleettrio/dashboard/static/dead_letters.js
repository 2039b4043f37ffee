// The dead-letter queue.

import { h } from "./dom.js";
import { load, state } from "./state.js";
import { agentLink, badge, button, conversationUrl, count, empty, name, problemText, time, withCode } from "./widgets.js";

function details(id) {
  const shown = load("dead-letter", id);
  if (shown?.problem) return problemText(shown.problem);
  if (!shown) return empty("Loading…");
  const body = shown.withheld_text ? h("div", { class: "hint withheld" }, withCode(shown.withheld_text)) : h("pre", { dir: "auto" }, shown.text);
  return [body, h("div", { class: "hint" }, withCode(shown.sentence))];
}

function letterItem(letter) {
  const id = letter.msg_id;
  const isOpen = state.expanded.has(id);
  const recipient = state.agents.find((agent) => letter.queue.includes(agent.gid))?.address ?? letter.queue;
  const hasExpired = letter.expires_at <= state.now;
  return h("li", { "data-letter": id },
    badge("failed", letter.reason),
    h("div", { class: "content" },
      h("strong", {}, id ? h("span", { class: "route" }, agentLink(letter.sender), " → ", agentLink(recipient)) : "Unreadable message"),
      h("div", { class: "hint" },
        time(letter.at), " · ", name(letter.kind.toLowerCase()), ` · ${count(letter.size, "byte")}`,
        id && [" · ", h("a", { href: conversationUrl(letter.trace_id) }, letter.short)],
        id && hasExpired && [" · expired, so it cannot be retried; to remove it: ", h("code", {}, `fleettrio dlq drop ${letter.short}`)]),
      isOpen && h("div", { class: "body" }, details(id))),
    id && h("div", { class: "actions" },
      button(isOpen ? "Hide" : "Show", "toggle", id, letter.short),
      !hasExpired && button("Retry", "retry", id, letter.short)));
}

function content({ dead_letters: found, dead_letters_error: problem, daemon }) {
  if (daemon.broker === "standalone") return empty("This host has no broker, so it has no dead letters.");
  if (problem) return problemText(problem);
  if (!found || (found.reported && !found.letters.length)) return empty("Loading…");
  return [
    found.letters.length ? h("ul", { class: "items" }, found.letters.map(letterItem)) : empty("There are no dead letters."),
    found.reported > found.letters.length && h("p", { class: "note" }, `Showing the oldest ${found.letters.length} of ${found.reported}.`),
    found.waiting > 0 && h("p", { class: "note" }, `${found.waiting} more will be listed once a host with the report grant has processed them.`),
  ];
}

export const deadLetters = () => [
  h("div", { class: "heading" }, h("h2", {}, "Dead letters")),
  h("div", { class: "card" }, content(state)),
];
