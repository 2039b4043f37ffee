// The list of scheduled messages and recent conversations.

import { cancelButton } from "./cancel.js";
import { h } from "./dom.js";
import { isFiltered } from "./filters.js";
import { state } from "./state.js";
import { age, badge, button, conversationUrl, empty, messageBadge, name, problemText, route, shorten, time } from "./widgets.js";

const SCHEDULED_SHOWN = 3;

/** A row that opens a message's conversation. */
export const conversationRow = (attributes, message) =>
  h("li", attributes, h("a", { class: "plain", href: conversationUrl(message.trace_id) },
    h("div", { class: "title" }, route(message), h("span", { class: "hint end" }, age(message.ts))),
    h("div", { class: "title" }, h("span", { class: "preview" }, name(message.preview)), messageBadge(message))));

export const nothingFound = (text) =>
  h("div", { class: "card" }, empty(text), isFiltered() && h("div", { class: "more" }, button("Clear filters", "clear-filters")));

function scheduled() {
  const [shown, more] = shorten(state.scheduled, SCHEDULED_SHOWN, "scheduled");
  return shown.length > 0 && h("div", { class: "card", "data-key": "scheduled" },
    h("ul", { class: "items", "aria-label": "Scheduled messages" }, shown.map((message) =>
      h("li", { "data-key": message.msg_id, class: "scheduled" },
        h("div", { class: "content" }, route(message), h("div", { class: "preview" }, name(message.preview))),
        badge("scheduled", ["due ", time(message.at)]), cancelButton(message)))),
    more);
}

const foldedNote = (requester) =>
  h("li", { "data-key": `folded ${requester}`, "data-folded": requester, class: "folded-note" },
    h("span", { class: "hint" }, "Many more requests from ", name(requester), " are folded."),
    button("Show", "unfold", requester, `the requests from ${requester}`));

export function conversations() {
  if (state.filter_error) return h("div", { class: "card" }, problemText(state.filter_error), h("div", { class: "more" }, button("Clear filters", "clear-filters")));
  if (!state.conversations.length) {
    return scheduled() || nothingFound(isFiltered() ? "No conversation matches the filters." : "This host has not sent or received a message yet.");
  }
  return [
    scheduled(),
    h("ul", { class: "card conversations", "data-key": "list" },
      state.folded.map(foldedNote),
      state.conversations.map((message) => conversationRow({ "data-key": message.trace_id }, message))),
  ];
}
