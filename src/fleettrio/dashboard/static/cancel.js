// Cancels a message that this host sent, or interrupts the turn that received it, and reports what happened.

import { handlers, report } from "./actions.js";
import { post } from "./api.js";
import { h } from "./dom.js";
import { state } from "./state.js";
import { button, messageBadge, name, withCode } from "./widgets.js";

const KINDS = ["SEND", "REPLY", "ASK", "ANSWER", "BROADCAST"];
const UNDELIVERED = ["scheduled", "queued", "accepted", "written", "waiting", "held", "unknown", "outcome-unknown"];
const DELIVERED = ["injecting", "injected", "unconfirmed"];
const MAX_LISTED = 8;

const isBusy = (gid) => state.agents.some((agent) => agent.gid === gid && ["working", "blocked"].includes(agent.status));

/** Return the action that can still stop a message, given its records (a `MessageView` or several), if there is one. */
export function cancelAction(records) {
  const sent = [records].flat().filter((one) =>
    one.direction === "out" && one.host === state.daemon.host && KINDS.includes(one.kind) && !one.is_head);
  if (sent.some((one) => UNDELIVERED.includes(one.state))) return "cancel";
  return sent.some((one) => DELIVERED.includes(one.state) && isBusy(one.gid)) && "cancel-interrupt";
}

export function cancelButton(records) {
  const [action, [{ msg_id: id, short }]] = [cancelAction(records), [records].flat()];
  return action && button(action === "cancel" ? "Cancel" : "Interrupt", action, id, `message ${short}`);
}

function reportCancelled({ messages, interrupted }) {
  const copies = messages.filter((one) => !one.is_head);
  const stopped = copies.filter((one) => one.state === "recalled" || interrupted.includes(one.recipient));
  const isOpen = copies.some((one) => UNDELIVERED.includes(one.state));
  const [outcome, title] =
    stopped.length === copies.length ? ["done", interrupted.length ? "Interrupted" : "Cancelled"]
    : stopped.length ? ["partial", `Cancelled for ${stopped.length} of ${copies.length} recipients`]
    : isOpen ? ["partial", "Cancellation not confirmed yet"]
    : ["failed", "Too late to cancel"];
  report(outcome, [h("strong", {}, title), copies.slice(0, MAX_LISTED).map((one) =>
    h("div", { class: "hint", "data-state": one.state }, messageBadge(one), " ", name(withCode(one.sentence))))]);
}

for (const action of ["cancel", "cancel-interrupt"]) {
  handlers.set(action, async (target) => reportCancelled(await post(action, { target })));
}
