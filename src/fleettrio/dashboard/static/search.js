// The messages that match the filters, and whose text contains the words in the search box.

import { conversationRow, nothingFound } from "./conversations.js";
import { h } from "./dom.js";
import { isFiltered } from "./filters.js";
import { state } from "./state.js";
import { button, count, empty, problemText } from "./widgets.js";

export function searchResults() {
  const { search: found, search_error: problem } = state;
  if (problem || !found) return h("div", { class: "card" }, problem ? problemText(problem) : empty("Searching…"));
  if (!found.messages.length) return nothingFound(`No message ${isFiltered() ? "that matches the filters " : ""}contains these words.`);
  return [
    h("ul", { class: "card conversations results" },
      found.folded && h("li", { class: "folded-note" }, h("span", { class: "hint" }, "More matches in bulk requests are folded."), button("Show", "unfold")),
      [...found.messages].reverse().map((message) =>
        conversationRow({ "data-result": message.msg_id }, { ...message, sender: message.from, recipient: message.to, preview: message.text }))),
    found.more && h("p", { class: "hint" }, `Showing the newest ${count(found.messages.length, "message")}. Add a word or a filter to narrow the search.`),
  ];
}
