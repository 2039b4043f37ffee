// The buttons that act on an agent. Each names the turn or request that it was displayed for.

import { handlers, report } from "./actions.js";
import { post } from "./api.js";
import { confirm } from "./confirmation.js";
import { h } from "./dom.js";
import { changed, runOf, state } from "./state.js";
import { button, code, count, name, problemText, withCode } from "./widgets.js";

/** A new button ignores clicks for this long: it may have appeared under a pointer that was aimed at another. */
const SETTLE_MS = 1000;
/** A request that appears this soon after another has gone takes its place. */
const REPLACE_MS = 5000;

const displayed = { turn: {}, request: {} };

/** Note that the turn or request `id` is on the page, and return what is known about its display. */
function display(kind, id) {
  const [last, now] = [displayed[kind], performance.now()];
  if (last.id !== id) {
    const isReplacement = last.agent === state.agent && !last.isDecided && now - last.seenAt < REPLACE_MS;
    const next = (displayed[kind] = { id, agent: state.agent, isReplacement, isSettled: false });
    setTimeout(() => {
      next.isSettled = true;
      changed();
    }, SETTLE_MS);
  }
  return Object.assign(displayed[kind], { seenAt: now });
}

/** The key makes `patch` replace the element, so that a press that began on the previous one is not a click. */
function steeringButton(label, action, id, isEnabled, className = "") {
  const element = button(label, action, `${id} ${state.agent}`);
  Object.assign(element, { disabled: !isEnabled, className });
  element.dataset.key = `${action} ${id}`;
  return element;
}

export const interruptButton = (turn, isAllowed) =>
  steeringButton("Interrupt", "interrupt", turn, display("turn", turn).isSettled && isAllowed);

/**
 * A request that has replaced an undecided one cannot be decided until the user has acknowledged the change. One whose
 * text was cut cannot be approved until the user has accepted that.
 */
export function decisionButtons(request, isIncomplete, isAllowed) {
  const { isSettled, isReplacement, isDecided, acceptsIncomplete } = display("request", request);
  const isEnabled = isAllowed && isSettled && !isReplacement && !isDecided;
  return [
    isAllowed && isReplacement && h("div", { class: "replaced", role: "alert", "data-key": "replaced" },
      "This request has replaced the one that you were shown.", steeringButton("I have read it", "acknowledge", request, isSettled)),
    isIncomplete && h("div", { class: "incomplete", role: "alert", "data-key": "incomplete" },
      "Part of this request is not shown, but an approval covers all of it.",
      isAllowed && steeringButton("I accept that", "accept-incomplete", request, isSettled && !acceptsIncomplete)),
    h("div", { class: "actions", "data-key": "decide" },
      steeringButton("Deny", "deny", request, isEnabled),
      steeringButton("Approve once", "approve", request, isEnabled && (!isIncomplete || acceptsIncomplete), "primary")),
  ];
}

handlers.set("interrupt", async (target) => {
  const [shown, agent] = target.split(" ");
  await post("interrupt", { target: agent, shown });
  report("done", ["Interrupted ", name(agent)]);
});

for (const action of ["approve", "deny"]) {
  handlers.set(action, async (target) => {
    const [shown, agent] = target.split(" ");
    // Set first, because the next request may be displayed before the response arrives.
    const decided = Object.assign(displayed.request, { isDecided: true });
    try {
      await post(action, { target: agent, shown, incomplete: decided.acceptsIncomplete });
    } catch (problem) {
      decided.isDecided = false;
      if (displayed.request !== decided) displayed.request.isReplacement = true;
      throw problem;
    }
    report("done", [action === "approve" ? "Approved" : "Denied", " the request of ", name(agent)]);
  });
}

handlers.set("acknowledge", () => (displayed.request.isReplacement = false));
handlers.set("accept-incomplete", () => (displayed.request.acceptsIncomplete = true));

handlers.set("confirm-stop", (gid) => {
  const agent = state.agents.find((one) => one.gid === gid);
  if (!agent) return;
  const known = state.peek?.queued ?? (agent.host === state.daemon.host ? agent.waiting : null);
  const run = runOf(agent);
  const consequences = run ? h("p", {}, "Its task loses this attempt, and the run ", code(run.target), " starts the agent again while work remains. To end the work, stop the run.") : [
    h("p", {}, "This cannot be undone."),
    h("ul", { "data-queued": known },
      h("li", {}, "The agent leaves the fleet. If fleettrio started it, its process ends and its current turn is lost."),
      h("li", {}, "Its inbox is deleted", known === 0 ? "." : known ? `, with ${count(known, "queued message")}.` : ", with any queued messages."),
      h("li", {}, "A git worktree that was created for it is removed, unless it holds anything that exists only there.")),
  ];
  // The gid ensures that an agent that has taken over the name is not stopped instead.
  confirm(["Stop ", name(agent.address), "?"], consequences, "Stop agent", "stop", `${gid}@${agent.host}`);
});

handlers.set("stop", async (target) => {
  report("pending", "Stopping the agent…");
  const { state: outcome, reason, sentence } = await post("stop", { target });
  if (["failed", "expired"].includes(outcome)) report("failed", problemText({ reason, message: "the agent was not stopped", hint: sentence }));
  else if (outcome === "done") report("done", [h("strong", {}, "Stopped"), h("div", { class: "hint" }, withCode(sentence))]);
  else report("partial", [h("strong", {}, "The stop is not confirmed yet"), h("div", { class: "hint" }, withCode(sentence))]);
});
