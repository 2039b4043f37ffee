// The buttons that stop a run, and that accept one of its tasks, follow up on it or drop it.

import { handlers, report } from "./actions.js";
import { get, post } from "./api.js";
import { compose } from "./compose.js";
import { confirm } from "./confirmation.js";
import { h } from "./dom.js";
import { state } from "./state.js";
import { button, code, name, sentence, withCode } from "./widgets.js";

const UNFINISHED = ["queued", "working", "checking"];
/** The failures after which a request may still take effect. */
const UNANSWERED = ["host-silent", "daemon-unresponsive", "dashboard-unreachable"];
/** What an acceptance means, by the cause of the decision. */
const IF_ACCEPTED = {
  lines: "If you accept, those lines stay undone. A follow-up gets them.",
  gap: "If you accept, the gap stays. A follow-up gets the gap and its test.",
  unverified: "If you accept, it stays unverified. To start another verifier, repeat `fleettrio run` with `--rerun-failed`.",
};

/** A run of an earlier release may have updates that are not listed, so a number is no position. */
export const taskOf = (n) => state.run.tasks.find((task) => task.n === n);
const isDropped = (task) => task.combined === "dropped";
const isUnusable = (task) => isDropped(task) || (["failed", "check-failed", "cancelled"].includes(task.state) && task.reason !== "unfinished" && !task.notes.includes("left-failing"));

/** Return the tasks that `task` builds on, in any number of steps. */
function ancestors(task) {
  const found = new Set(task.after);
  for (const n of found) for (const earlier of taskOf(n)?.after ?? []) found.add(earlier);
  return state.run.tasks.filter((each) => found.has(each.n));
}

/** Return the tasks for which the host would refuse a follow-up. It lists them only for a task that has not started. */
const blockers = (task) => (task.blocked_by.length ? task.blocked_by : ancestors(task).filter(isUnusable).map((each) => each.n));

const hasStarted = (run) => !["starting", "refused"].includes(run.state);

export const stopButton = (run) =>
  run.state !== "finished" && h("div", { class: "actions changes", "data-key": "changes" },
    button(run.state === "refused" ? "Remove run…" : "Stop run…", "confirm-stop-run", state.runId));

export function changeButtons(task) {
  if (state.run.summary.state === "refused") return null;
  const target = `${state.runId}/${task.n}`;
  const blocking = blockers(task);
  const obstacle = UNFINISHED.includes(task.state) ? "You can follow up once this task has finished."
    : blocking.length > 0 && `Follow up on task ${blocking[0]} first.`;
  return h("div", { class: "actions changes", "data-key": "changes" },
    task.to_decide.length > 0 && keyed(button("Accept", "accept", target)),
    obstacle ? h("span", { class: "hint" }, obstacle) : keyed(button("Follow up…", "open-follow-up", target)),
    !isDropped(task) && keyed(button("Drop…", "confirm-drop", target)),
    task.to_decide.map((cause) => IF_ACCEPTED[cause] && h("span", { class: "hint", "data-key": cause }, withCode(IF_ACCEPTED[cause]))));
}

/** With a key, `patch` does not turn one button into the other. */
function keyed(element) {
  element.dataset.key = element.dataset.action;
  return element;
}

const lines = (text) => text.split("\n").map(sentence);
const runName = () => state.run.summary.name;

/** The report names its run, because it stays until it is dismissed: it has a step that is still to do. */
const reportChange = (run, detail) =>
  report("changed", [
    h("strong", {}, "Run ", code(run)),
    lines(detail).map((line) => h("div", { class: "change" }, name(line))),
    h("div", { class: "hint" }, withCode("Before you merge, let the run finish, and fetch the new branch with `fleettrio review`.")),
  ]);

/** The last change that got no response. */
let unconfirmed;

/** Request a change to the run that is shown. Without a response, report `outcome` once `hasHappened` sees it in the run. */
async function change(action, target, outcome, hasHappened) {
  const [id, run] = [state.runId, runName()];
  unconfirmed = null;
  report("pending", "Waiting for the run's host…");
  try {
    reportChange(run, (await post(action, { target })).detail || "nothing needed to change");
  } catch (problem) {
    if (!UNANSWERED.includes(problem.reason)) throw problem;
    unconfirmed = { id, outcome, hasHappened };
    report("unknown", [
      h("strong", {}, "Run ", code(run), `: it is not known yet whether ${outcome}`),
      h("div", { class: "hint" }, name(withCode(sentence(problem.message))), ". If the run's page shows no change once it is up to date, try again."),
    ]);
  }
}

document.addEventListener("statechange", () => {
  if (unconfirmed?.id !== state.runId || !state.run || !unconfirmed.hasHappened(state.run)) return;
  reportChange(runName(), unconfirmed.outcome);
  unconfirmed = null;
});

handlers.set("open-follow-up", (target) => {
  const { task } = state.run_task;
  const run = runName();
  return compose({
    method: "follow-up",
    re: target,
    title: `Follow up on task ${task.n}${isDropped(task) ? ", and bring it back" : ""}`,
    quoted: task.answer ?? "",
    onSent: ({ detail }) => reportChange(run, detail),
  });
});

handlers.set("confirm-drop", async (target) => {
  const { task } = state.run_task;
  report("pending", "Asking the run's host what a drop would change…");
  const { detail } = await get("drop-preview", target).catch((problem) => {
    throw problem.reason === "host-silent" ? { ...problem, message: `the run's host does not respond, so task ${task.n} was not dropped` } : problem;
  });
  report();
  if (state.runQuery !== target) return;
  const consequences = [
    h("p", {}, name(task.title)),
    h("ul", {}, lines(detail).map((line) => h("li", {}, line))),
    h("p", { class: "hint" }, "A follow-up brings a dropped task back."),
  ];
  confirm(`Drop task ${task.n}?`, consequences, "Drop task", "drop", target);
});

handlers.set("accept", (target) => {
  const { n } = state.run_task.task;
  return change("accept", target, `task ${n} is accepted`, () => taskOf(n)?.decision === "accepted");
});

handlers.set("drop", (target) => {
  const { n } = state.run_task.task;
  return change("drop", target, `task ${n} is dropped`, () => isDropped(taskOf(n) ?? { combined: "dropped" }));
});

handlers.set("confirm-stop-run", (target) => {
  const { summary: run } = state.run;
  const verb = run.state === "refused" ? "Remove" : "Stop";
  const consequence = hasStarted(run) ? "Its agents end, and its unfinished tasks are cancelled. The tasks that have succeeded are combined."
    : "It has not started, so it is removed.";
  confirm([`${verb} the run `, code(run.name), "?"], h("p", {}, consequence), `${verb} run`, hasStarted(run) ? "stop-run" : "remove-run", target);
});

handlers.set("stop-run", (target) => change("stop-run", target, "it has ended", ({ summary }) => summary.state === "finished"));

handlers.set("remove-run", async (target) => {
  const run = runName();
  await post("stop-run", { target });
  report("done", ["Stopped the run ", code(run)]);
  location.hash = "#/runs";
});
