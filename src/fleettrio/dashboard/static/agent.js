// The page of one agent: what it is doing, its queue and its history. Whatever `peek` cannot supply comes from the
// roster. Every card has a key, so that one that comes or goes does not disturb the scroll position in another.

import { h } from "./dom.js";
import { outage } from "./header.js";
import { historyItem } from "./history_item.js";
import { output } from "./output.js";
import { pauseOf, runOf, state } from "./state.js";
import { decisionButtons, interruptButton } from "./steering.js";
import { age, agentLink, agentState, badge, button, conversationUrl, count, empty, name, outageText, pauseButton, place, problemText, runUrl, time, withCode } from "./widgets.js";

const STALE_MS = 8000;

const card = (key, title, ...content) =>
  h("article", { class: "card", "data-key": key }, title && h("div", { class: "title", "data-key": "title" }, title), content);
const heading = (text) => h("h3", {}, text);
const explanation = (reason, ...text) => h("p", { class: "hint explanation", "data-key": reason, "data-reason": reason }, text);

const grantHint = (grant) => `On the fleet owner's host, run \`fleettrio host grant ${state.daemon.host} ${grant}\`.`;
const missingGrant = (grant, purpose) =>
  explanation(`no-${grant}-grant`, withCode(`To ${purpose}, this host needs a grant. ${grantHint(grant)}`));

function partInRun(run, isRunner) {
  const link = h("a", { href: runUrl(run.id) }, name(run.target));
  return isRunner ? explanation("runner", "It supervises the run ", link, ". To end it, stop the run.")
    : explanation("run-agent", "It works for the run ", link, ". If you interrupt or stop it, its task loses an attempt, and the run starts it again while work remains.");
}

function summary(agent, peek, isLive) {
  const { status, since, paused, unavailable } = isLive ? peek : agent;
  const host = state.hosts.find((one) => one.host === agent.host);
  const run = runOf(agent);
  const isRunner = run && agent.takes === "pull";
  const mayStop = !peek || peek.may.includes("stop");
  const stop = !isRunner && Object.assign(button("Stop…", "confirm-stop", agent.gid), { disabled: !mayStop });
  const about = [agent.role, agent.harness, agent.takes === "pull" && "fetches its messages"].filter(Boolean).join(" · ");
  return card("summary",
    [
      badge(agentState(agent, status)), paused && badge("paused"), agent.full && badge("full"),
      host && host.status !== "up" && badge(host.status, `host ${host.status === "left" ? "shut down" : host.status}`),
      h("span", { class: "hint" }, since > 0 && `for ${age(since)}`, about && [since > 0 && " · ", name(about)], peek?.project && [" · ", place(peek)],
        isLive && peek.task && peek.active_at > 0 && ` · last activity ${age(peek.active_at)} ago`),
      h("div", { class: "actions" },
        button("Send message", "compose", agent.address), pauseButton(pauseOf("agent", agent.address) || unavailable || agent.resting, agent.address, agent.address), stop),
    ],
    run && partInRun(run, isRunner),
    unavailable && h("div", { class: "explanation", "data-key": "unavailable" }, "It", outageText(unavailable)),
    agent.resting && explanation("resting", `It failed ${count(agent.resting.failures, "pool task")} in a row, and gets none from this host until `,
      time(agent.resting.until), "."),
    agent.problem && explanation("unrecognised", name(agent.problem)),
    !mayStop && !isRunner && missingGrant("stop", "stop this agent"));
}

/** Say why the page has no current view of the agent. The banner already reports a lost daemon. */
function peekProblem(peek, problem) {
  if (outage() || (!peek && !problem)) return null;
  return h("article", { class: "card", "data-key": "problem", role: "status" },
    problem && problemText({ ...problem, hint: problem.reason === "not-granted" ? grantHint("peek") : problem.hint }),
    peek
      ? h("p", { class: "note" }, `Out of date: the task, output and queue below are from ${age(state.peeked_at)} ago.`)
      : explanation("no-peek", "Its task, output and dialogs cannot be shown. You can still send it messages and read your history with it."));
}

function dialog(agent, peek, isLive) {
  if (peek ? !peek.dialog : agent.status !== "blocked" || agent.unavailable) return null;
  const { request = "", text = "", incomplete = false } = peek?.dialog ?? {};
  const attach = peek?.attach || agent.attach;
  const mayDecide = request && peek.may.includes("approve");
  return card("dialog", [badge("blocked"), heading(request ? "Asks for permission" : "Waiting at a dialog")],
    text && h("pre", { dir: "ltr", "data-key": `text ${request}` }, text),
    peek && !text && explanation("screen-only", "Only its screen shows the dialog, and the output below may lack part of it."),
    request && decisionButtons(request, incomplete, mayDecide && isLive),
    request && !mayDecide && missingGrant("approve", "decide this request"),
    !mayDecide && explanation("not-decidable", request ? "Or answer it" : "Answer it", " in the agent's terminal on ", name(agent.host),
      attach ? [": ", h("code", {}, `fleettrio peek ${agent.address} --terminal`)] : "."));
}

const taskLine = (task, label) =>
  h("span", { class: "hint" }, "from ", agentLink(task.from), ` · ${label} ${age(task.since)} · `,
    h("a", { href: conversationUrl(task.trace_id) }, "conversation"));

const taskState = ({ msg_id: id, waits_for: waitsFor, progress }) => [
  waitsFor && explanation("waits-for", "It waits for ", name(waitsFor), "."),
  progress && [explanation("progress", "Its progress, which is not the reply:"), h("pre", { dir: "auto", "data-key": `progress ${id}` }, progress)],
];

const waitingTasks = ({ waiting = [] }) =>
  waiting.map((task) => card(`waiting ${task.msg_id}`, [heading("Waiting task"), taskLine(task, "open for")],
    h("div", { class: "preview", "data-key": "text" }, name(task.text)), taskState(task)));

function currentTask({ task, turn, may }, isLive) {
  // A turn that received a task from this host can be interrupted without a grant.
  const mayInterrupt = may.includes("interrupt") || task?.from.endsWith(`@${state.daemon.host}`);
  return card("task",
    [heading("Current task"), task && taskLine(task, "running for"), turn && h("div", { class: "actions", "data-key": "interrupt" }, interruptButton(turn, mayInterrupt && isLive))],
    task ? h("pre", { dir: "auto", "data-key": task.msg_id }, task.text) : explanation("no-task", turn ? "Its turn was not started by a message." : "None."),
    task && taskState(task),
    task && !turn && !task.waits_for && explanation("no-turn", "It has no running turn that could be interrupted."),
    turn && !mayInterrupt && missingGrant("interrupt", "interrupt a task that another host sent"));
}

const outputCard = (agent, text) =>
  text
    ? card("output", null, output(agent.address, text))
    : card("output", heading("Output"), explanation("no-output", agent.takes === "pull" ? "It fetches its own messages, so fleettrio cannot see its output." : "None."));

function queue(agent, peek) {
  if (!peek) {
    const known = state.queues.find((one) => one.gid === agent.gid);
    const scope = agent.host === state.daemon.host ? "" : " from this host";
    return card("queue", heading("Queue"), explanation("count-only",
      known ? `${count(known.count, "message")}${scope}, the oldest for ${age(known.oldest_at)}.` : `No messages${scope}.`));
  }
  const unlisted = peek.queued - peek.queue.length;
  return card("queue", [heading("Queue"), peek.queued > 0 && h("span", { class: "hint" }, count(peek.queued, "message"))],
    peek.queued
      ? h("ol", { class: "queue", "data-key": "list" }, peek.queue.map((task) =>
        h("li", { "data-key": task.msg_id }, h("div", { class: "preview" }, name(task.text)), taskLine(task, "queued for"))))
      : explanation("empty", "No messages."),
    unlisted > 0 && explanation("unlisted", `${count(unlisted, "more message")} not listed.`));
}

function history({ agent, agent_history: found, agent_history_error: problem }) {
  return card("history",
    [heading("History"), h("span", { class: "hint" }, "newest first"), h("a", { href: `#/conversations?${new URLSearchParams({ with: agent })}` }, "All conversations")],
    problem && !outage() && problemText(problem),
    found?.messages.length
      ? h("ol", { class: "timeline", "data-key": "list" }, found.messages.toReversed().map(historyItem))
      : !problem && explanation("empty", found ? "This host has no messages from or to this agent." : "Loading…"));
}

function content(agent) {
  const { peek, peek_error: problem } = state;
  const isLive = Boolean(peek) && !problem && !outage() && state.now - state.peeked_at < STALE_MS;
  return [
    summary(agent, peek, isLive),
    !isLive && peekProblem(peek, problem),
    h("div", { class: `columns${peek && !isLive ? " stale" : ""}`, "data-key": "columns" },
      h("div", {}, (peek || problem) && dialog(agent, peek, isLive),
        peek ? [currentTask(peek, isLive), waitingTasks(peek), outputCard(agent, peek.output)] : !problem && card("loading", null, empty("Loading…")),
        queue(agent, peek)),
      h("div", {}, history(state))),
  ];
}

export function agentPage() {
  const agent = state.agents.find((one) => one.address === state.agent && one.name !== "human");
  return [
    h("div", { class: "heading", "data-key": "agent-heading" },
      h("a", { href: "#/fleet", "aria-label": "Back to the fleet" }, "← Fleet"), h("h2", {}, name(state.agent))),
    agent ? content(agent) : [
      card("gone", null, empty("No agent has this address. It may have been stopped or detached.")),
      state.agent_history?.messages.length > 0 && history(state),
    ],
  ];
}
