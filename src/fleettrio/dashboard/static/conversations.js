// The list of scheduled messages and recent conversations.

import { cancelButton } from "./cancel.js";
import { h } from "./dom.js";
import { isFiltered } from "./filters.js";
import { state } from "./state.js";
import { age, badge, button, conversationUrl, empty, messageBadge, name, problemText, route, shorten, time } from "./widgets.js";

const SCHEDULED_SHOWN = 3;

/** The sender's record of a request has its outcome. The recipient's does not note a reply. */
const outcome = (request, reply) => messageBadge(reply?.re && request.direction === "in" ? { state: "answered" } : request);

/** The state of a reply matters until an agent has it. The operator's unread ones are in the attention list. */
const isOnItsWay = (reply) => !["injected", "drained", "answered"].includes(reply.state) && reply.recipient !== state.unread.owner;

/** A row that opens a conversation. It shows a message and its outcome, and the latest reply or notice if there is one. */
export const conversationRow = (attributes, message, reply) =>
  h("li", attributes, h("a", { class: "plain", href: conversationUrl(message.trace_id) },
    h("div", { class: "title" }, h("span", { class: "preview request" }, name(message.preview || "(no text)")), outcome(message, reply)),
    h("div", { class: "title hint" }, route(message), h("span", { class: "end" }, age((reply ?? message).ts))),
    reply && h("div", { class: "title" },
      h("span", { class: "preview reply" }, "↳ ", name(reply.sender.split("@")[0]), ": ", name(reply.preview)), isOnItsWay(reply) && messageBadge(reply))));

function listed(latest) {
  const request = state.requests.find((one) => one.trace_id === latest.trace_id && one.msg_id !== latest.msg_id);
  return conversationRow({ "data-key": latest.trace_id }, request || latest, request ? latest : undefined);
}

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
    h("span", { class: "hint" }, "More finished requests from ", name(requester), " are folded."),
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
      state.conversations.map(listed)),
  ];
}
