// The messages whose text contains the words in the search box.

import { h } from "./dom.js";
import { load, state } from "./state.js";
import { age, conversationUrl, count, empty, messageBadge, name, problemText, route } from "./widgets.js";

export function searchResults() {
  const found = load("search", state.search);
  if (!found?.messages?.length) {
    return h("div", { class: "card" }, found?.problem ? problemText(found.problem) : empty(found ? "No message contains these words." : "Searching…"));
  }
  return [
    h("ul", { class: "card conversations results" }, [...found.messages].reverse().map((message) =>
      h("li", { "data-result": message.msg_id }, h("a", { class: "plain", href: conversationUrl(message.trace_id) },
        h("div", { class: "title" }, route({ sender: message.from, recipient: message.to }), h("span", { class: "hint end" }, age(message.ts))),
        h("div", { class: "title" }, h("span", { class: "preview" }, name(message.text)), messageBadge(message)))))),
    found.more && h("p", { class: "hint" }, `Showing the newest ${count(found.messages.length, "message")}. Add a word to narrow the search.`),
  ];
}
