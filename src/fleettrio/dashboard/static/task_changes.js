// The buttons that accept a run's task, follow up on it or drop it, as `fleettrio review N` does with its options.

import { handlers, report } from "./actions.js";
import { post } from "./api.js";
import { compose } from "./compose.js";
import { confirm } from "./confirmation.js";
import { h } from "./dom.js";
import { state } from "./state.js";
import { button, name, ranges, sentence, taskList, withCode } from "./widgets.js";

export const UNFINISHED = ["queued", "working", "checking"];

const isDropped = (task) => task.combined === "dropped";
const isUnusable = (task) => isDropped(task) || (["failed", "check-failed", "cancelled"].includes(task.state) && task.reason !== "unfinished" && !task.notes.includes("left-failing"));

/** Return the tasks that `neighbours` leads to from `task`, in any number of steps. */
function reach(task, neighbours) {
  const found = new Set(neighbours(task));
  for (const each of found) for (const next of neighbours(each)) found.add(next);
  return [...found];
}

const predecessors = (task) => task.after.map((n) => state.run.tasks[n - 1]).filter(Boolean);
const successors = (task) => state.run.tasks.filter((each) => each.after.includes(task.n));

/** Return the tasks for which the host would refuse a follow-up. It lists them only for a task that has not started. */
const blockers = (task) => (task.blocked_by.length ? task.blocked_by : reach(task, predecessors).filter(isUnusable).map((each) => each.n));

export function changeButtons(task) {
  if (state.run.summary.state === "refused") return null;
  const target = `${state.runId}/${task.n}`;
  const blocking = blockers(task);
  const obstacle = UNFINISHED.includes(task.state) ? "You can follow up once this task has finished."
    : blocking.length > 0 && `Follow up on ${taskList(blocking)} first.`;
  return h("div", { class: "actions changes", "data-key": "changes" },
    task.to_decide.length > 0 && keyed(button("Accept", "accept", target)),
    obstacle ? h("span", { class: "hint" }, obstacle) : keyed(button("Follow up…", "open-follow-up", target)),
    !isDropped(task) && keyed(button("Drop…", "confirm-drop", target)));
}

/** With a key, `patch` does not turn one button into the other. */
function keyed(element) {
  element.dataset.key = element.dataset.action;
  return element;
}

/** The report stays until it is dismissed, because it names other tasks and a step that is still to do. */
const reportChange = (detail) =>
  report("changed", [
    h("strong", {}, name(sentence(detail))),
    h("div", { class: "hint" }, withCode("Before you merge, let the run finish, and fetch the new branch with `fleettrio review`.")),
  ]);

handlers.set("open-follow-up", (target) => {
  const { task } = state.run_task;
  return compose({
    method: "follow-up",
    re: target,
    title: `Follow up on task ${task.n}${isDropped(task) ? ", and bring it back" : ""}`,
    quoted: task.answer ?? "",
    onSent: ({ detail }) => reportChange(detail),
  });
});

handlers.set("confirm-drop", (target) => {
  const { task } = state.run_task;
  const others = reach(task, successors).filter((each) => !isDropped(each)).map((each) => each.n);
  const consequences = [
    h("p", {}, name(task.title)),
    h("ul", { "data-successors": others.join(" ") },
      h("li", {}, `The task is ${UNFINISHED.includes(task.state) ? "cancelled, and " : ""}left out of the combined branch.`),
      others.length > 0 && h("li", {}, h("strong", {}, `The tasks that build on it are dropped too: ${ranges(others)}.`)),
      h("li", {}, "A follow-up brings a dropped task back.")),
  ];
  confirm(`Drop task ${task.n}?`, consequences, "Drop task", "drop", target);
});

handlers.set("accept", async (target) => {
  report("pending", "Accepting the task…");
  reportChange((await post("accept", { target })).detail || "the task needs no decision");
});

handlers.set("drop", async (target) => {
  report("pending", "Dropping the task…");
  reportChange((await post("drop", { target })).detail);
});
