// One result of the `history` method, as an item of an `<ol class="timeline">`.

import { attachments } from "./attachments.js";
import { h } from "./dom.js";
import { messageBody, sourceButtons } from "./message_body.js";
import { agentLink, conversationUrl, messageBadge, time } from "./widgets.js";

export const historyItem = (message) =>
  h("li", { "data-key": message.msg_id, "data-message": message.msg_id },
    h("div", { class: "title" },
      h("span", { class: "route" }, agentLink(message.from), " → ", agentLink(message.to)),
      h("span", { class: "hint end" }, time(message.ts))),
    messageBody(message.msg_id, message.text.length > 200 ? `${message.text.slice(0, 200)}…` : message.text),
    attachments(message.msg_id, message.files),
    h("div", { class: "title status" },
      messageBadge(message), h("a", { class: "hint", href: conversationUrl(message.trace_id) }, "Open conversation"),
      sourceButtons(message.msg_id)));
