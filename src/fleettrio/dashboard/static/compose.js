// The dialog for a new message or a reply. A draft is kept until it has been sent.

import { post } from "./api.js";
import { h, patch } from "./dom.js";
import { state } from "./state.js";
import { conversationUrl, problemText } from "./widgets.js";

const dialog = document.getElementById("compose");
const form = dialog.querySelector("form");
const fields = form.elements;
const error = document.getElementById("compose-error");

/** The drafts by the id of the message that they reply to; a new message has the id "". */
const drafts = new Map();
let draft;

export function compose({ to = "", re = "", title = "New message" }) {
  // Sending an unchanged draft again uses the same idempotency key, so a lost response cannot cause a duplicate.
  if (!drafts.has(re)) drafts.set(re, { re, to, text: "", key: crypto.randomUUID() });
  draft = drafts.get(re);
  if (to && to !== draft.to) Object.assign(draft, { to, key: crypto.randomUUID() });
  fields.to.value = draft.to;
  fields.text.value = draft.text;
  fields.to.disabled = document.getElementById("compose-to").hidden = Boolean(re);
  document.getElementById("compose-title").textContent = title;
  patch(document.getElementById("addresses"), state.agents.map((agent) => h("option", { value: agent.address })));
  patch(error);
  dialog.showModal();
  (re || draft.to ? fields.text : fields.to).focus();
}

async function send(sent) {
  const { re, to, text, key } = sent;
  const result = await post(re ? "reply" : "send", { target: re || to.trim(), text, key });
  if (result.messages.every((message) => ["failed", "expired"].includes(message.state))) {
    sent.key = crypto.randomUUID();
    throw { reason: result.messages[0].reason, message: result.messages[0].sentence };
  }
  drafts.delete(re);
  if (draft === sent) dialog.close();
  if (!state.agent) location.hash = conversationUrl(result.trace_id);
}

form.addEventListener("input", () =>
  Object.assign(draft, { to: fields.to.value, text: fields.text.value, key: crypto.randomUUID() }));

form.addEventListener("submit", (event) => {
  event.preventDefault();
  if (fields.send.disabled) return;
  fields.send.disabled = fields.text.readOnly = true;
  const sent = draft;
  send(sent)
    .catch((problem) => {
      if (draft !== sent || !dialog.open) compose({ re: sent.re, title: sent.re ? "Reply" : undefined });
      patch(error, problemText(problem));
    })
    .finally(() => (fields.send.disabled = fields.text.readOnly = false));
});

fields.text.addEventListener("keydown", (event) => {
  if (event.key === "Enter" && (event.ctrlKey || event.metaKey)) form.requestSubmit();
});
fields.close.addEventListener("click", () => dialog.close());
