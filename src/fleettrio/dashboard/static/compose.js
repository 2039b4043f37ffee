// The dialog for a new message, a reply, an answer, a resent task or a follow-up. A draft is kept until it has been sent.

import { get, post, upload } from "./api.js";
import { h, patch } from "./dom.js";
import { state } from "./state.js";
import { conversationUrl, name, problemText, size, withCode } from "./widgets.js";

const dialog = document.getElementById("compose");
const form = dialog.querySelector("form");
const fields = form.elements;
const part = (id) => document.getElementById(`compose-${id}`);

const drafts = new Map();
let draft;

const isHere = (reference) => [undefined, state.daemon.host].includes(reference.split("@")[1]);

/** The copies of a broadcast share one id, so only the attention item says which of them is meant. */
const recipientOf = (task, item) => task.pool || (state.attention?.find((one) => one.id === item)?.agent ?? task.recipient);

/** Sending an unchanged draft again uses the same idempotency key, so a lost response cannot cause a duplicate. */
const edit = (changes) => Object.assign(draft, changes, { key: crypto.randomUUID() });

/**
 * Open the draft for the request `method`. `re` is the message that it responds to or repeats, as `ID` or `ID@HOST`,
 * and is shown in full. `item` is the attention item of a task that is resent. The method `read` only shows `re`.
 *
 * For a follow-up, `re` is a run's task, `quoted` is shown in its place, and `onSent` gets the result.
 */
export async function compose({ method = "send", to = "", re = "", item = "", title = "New message", quoted, onSent = showConversation }) {
  const readOriginal = () => (method === "follow-up" ? quoted && { text: quoted, files: [] } : re && get("body", re));
  const [original, task] = await Promise.all([readOriginal(), method === "resend" && get("task", re)]);
  const id = `${method} ${re.replace(/@[^/]*/, "")} ${item}`;
  if (!drafts.has(id)) drafts.set(id, { id, method, re, item, to: task ? recipientOf(task, item) : "", text: "", files: [], key: crypto.randomUUID() });
  draft = Object.assign(drafts.get(id), { title, original, task, onSent });
  if (to && to !== draft.to) edit({ to });
  show();
}

function show() {
  const { method, re, original, task } = draft;
  fields.to.value = draft.to;
  fields.text.value = draft.text;
  fields.to.disabled = part("to").hidden = !["send", "resend"].includes(method);
  fields.text.disabled = part("text").hidden = ["resend", "read"].includes(method);
  fields.send.hidden = method === "read";
  fields.attach.hidden = !["send", "reply"].includes(method) || !isHere(re);
  part("title").textContent = draft.title;
  patch(part("original"), original && [
    h("pre", { dir: "auto" }, original.text),
    original.files.length > 0 && h("p", { class: "hint" }, "Attached: ", name(original.files.map((file) => file.name).join(", ")),
      !task && !isHere(re) && [". To save: ", h("code", {}, `fleettrio files ${re}`)]),
    task && h("p", { class: "hint" }, name(withCode(task.sentence))),
    task && h("p", { class: "note" }, ["ended", "unconfirmed"].includes(task.state) && "The agent may have done part of the work. ",
      task.sender !== `human@${state.daemon.host}` && ["The answer will go to you, not to ", name(task.sender), "."]),
  ]);
  patch(document.getElementById("addresses"), state.agents.map((agent) => h("option", { value: agent.address })));
  patch(part("error"));
  showFiles();
  dialog.showModal();
  (fields.to.disabled || (draft.to && !task) ? fields.text : fields.to).focus();
}

function showFiles() {
  fields.text.required = !draft.files.length;
  part("files").hidden = !draft.files.length;
  patch(part("files"), draft.files.map((file, index) =>
    h("li", {}, h("span", { class: "file-name" }, name(file.name)), h("span", { class: "hint" }, size(file.size)),
      h("button", { type: "button", class: "quiet", "data-index": String(index), "aria-label": `Remove ${file.name}` }, "×"))));
}

async function send(sent) {
  const { method, re, item, to, text, key, files: chosen } = sent;
  const total = chosen.reduce((sum, file) => sum + file.size, 0);
  const files = [];
  for (const file of chosen) files.push({ handle: (await upload(file, total)).handle, name: file.name });
  const address = method === "resend" ? { target: re, to: to.trim() } : { target: re || to.trim() };
  const result = await post(method, { ...address, text, key, shown: item, files: files.length ? files : undefined });
  if (result.messages?.every((message) => ["failed", "expired"].includes(message.state))) {
    sent.key = crypto.randomUUID();
    throw { reason: result.messages[0].reason, message: result.messages[0].sentence };
  }
  drafts.delete(sent.id);
  if (draft === sent) dialog.close();
  sent.onSent(result);
}

function showConversation(result) {
  if (!state.agent) location.hash = conversationUrl(result.trace_id);
}

function setSending(isSending) {
  fields.send.disabled = fields.attach.disabled = fields.text.readOnly = part("files").inert = isSending;
  fields.send.textContent = isSending ? "Sending…" : "Send";
}

form.addEventListener("input", () => edit({ to: fields.to.value, text: fields.text.value }));

form.addEventListener("submit", (event) => {
  event.preventDefault();
  if (fields.send.disabled) return;
  setSending(true);
  const sent = draft;
  send(sent)
    .catch((problem) => {
      if (draft !== sent || !dialog.open) {
        draft = sent;
        show();
      }
      patch(part("error"), problemText(problem));
      fields.text.focus();
    })
    .finally(() => setSending(false));
});

fields.attach.addEventListener("click", () => fields.files.click());
fields.files.addEventListener("change", () => {
  edit({ files: [...draft.files, ...fields.files.files] });
  fields.files.value = "";
  showFiles();
});
part("files").addEventListener("click", ({ target }) => {
  if (!target.dataset.index) return;
  edit({ files: draft.files.toSpliced(Number(target.dataset.index), 1) });
  showFiles();
});
fields.text.addEventListener("keydown", (event) => {
  if (event.key === "Enter" && (event.ctrlKey || event.metaKey)) form.requestSubmit();
});
fields.close.addEventListener("click", () => dialog.close());
