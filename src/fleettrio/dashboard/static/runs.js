// The list of runs, one run with its tasks, and one task with its diff. Nothing is formatted as Markdown.

import { h, lazy } from "./dom.js";
import { load, state } from "./state.js";
import { age, agentLink, badge, count, empty, name, problemText, runUrl, time } from "./widgets.js";

const LEFT_OUT = new Map([
  ["conflict", "left out: it conflicts with another task"],
  ["breaks-check", "left out: it breaks the combined check"],
  ["dropped", "dropped"],
]);
const NOTES = new Map([
  ["needs-own-tests", "passes only with its own changes to the tests"],
  ["check-changed", "changed what the check runs"],
  ["flaky", "passed only when the check was repeated"],
]);
const LINE_KINDS = [["diff --git ", "file"], ["@@", "hunk"], ["+", "added"], ["-", "removed"]];

const heading = (...content) => h("div", { class: "heading" }, content);
const code = (text) => h("code", {}, name(text));
const verbatim = (text) => text && h("pre", { dir: "ltr", tabindex: 0 }, text);
const card = (key, title, content) => content && h("article", { class: "card", "data-key": key }, h("div", { class: "title" }, h("h3", {}, title)), content);
const facts = (rows) => h("dl", {}, Object.entries(rows).map(([label, value]) => value && [h("dt", {}, label), h("dd", {}, value)]));
const counts = (run) => Object.entries(run.counts).map(([word, number]) => `${number} ${word}`).join(", ");
const shellWord = (text) => (/^[\p{L}\p{N}_/-]+$/u.test(text) ? text : `'${text.replaceAll("'", "'\\''")}'`);

/** A finished run is green only if `fleettrio review` would succeed. */
const runBadge = (run) => badge(run.state !== "finished" ? run.state : run.exit_code ? "ended" : "done", run.state);

const diffSize = ({ files, insertions, deletions }) =>
  files > 0 && [`${count(files, "file")} `, h("span", { class: "added" }, `+${insertions}`), " ", h("span", { class: "removed" }, `−${deletions}`)];

const remarks = (task) => [...new Set([
  task.reason && (task.state === "failed" ? task.reason : `waits for: ${task.reason}`),
  LEFT_OUT.get(task.combined),
  task.tests_changed.length && `changed ${count(task.tests_changed.length, "test file")}`,
  ...task.notes.map((note) => NOTES.get(note)),
  task.stale_files.length && `leaves ${count(task.stale_files.length, "file")} out of date`,
  Object.keys(task.large_files).length && `adds ${count(Object.keys(task.large_files).length, "large file")}`,
  task.denied.length && `${count(task.denied.length, "request")} denied`,
  task.questions.length && `asked ${count(task.questions.length, "question")}`,
  task.attempts > 1 && count(task.attempts, "attempt"),
  task.kept.some((ref) => !/\/build-output[^/]*$/.test(ref)) && "has other work kept",
])].filter(Boolean).join(" · ");

const runItem = (run) =>
  h("li", { "data-key": `${run.id}@${run.host}` }, h("a", { class: "plain", href: runUrl(`${run.id}@${run.host}`) },
    h("div", { class: "title" }, h("strong", {}, name(run.name)), h("span", { class: "hint" }, name(run.project_name), " on ", name(run.host)), runBadge(run)),
    h("div", { class: "hint" }, counts(run), ` · started ${age(run.created_at)} ago`, run.state === "finished" && !run.fetched_at && " · not fetched yet")));

export function runList() {
  const { runs: found, runs_missing: missing = {}, runs_error: problem } = state;
  return [
    heading(h("h2", {}, "Runs")),
    h("div", { class: "card" },
      problem && problemText(problem),
      Object.entries(missing).map(([host, why]) => h("p", { class: "note", "data-host": host }, `The runs of ${host} are not listed: `, name(why))),
      found?.runs.length ? h("ul", { class: "conversations" }, found.runs.map(runItem))
        : !problem && empty(found ? ["No runs were found. Start one with ", code("fleettrio run tasks.md"), "."] : "Asking the hosts…"),
      found?.omitted > 0 && h("p", { class: "note" }, `Not shown: ${count(found.omitted, "older run")}.`)),
  ];
}

const taskRow = (task) =>
  h("tr", { "data-key": task.n },
    h("td", { class: "number" }, String(task.n)),
    h("td", {}, badge(task.state)),
    h("td", {}, h("a", { href: `${runUrl(state.runId)}/${task.n}` }, name(task.title || "Untitled")), h("div", { class: "remarks" }, name(remarks(task)))),
    h("td", { class: "number" }, diffSize(task.changes)));

function overview({ summary: run, options, agents, detail, tasks, warnings }) {
  const { branch, check } = run.combined;
  const canMerge = run.state === "finished" && branch && check !== "failed";
  return [
    h("article", { class: "card", "data-key": "summary" },
      facts({
        State: [runBadge(run), " ", name(run.reason), " since ", time(run.since)],
        Project: [name(run.project_name), " on ", name(run.host), ", from ", code(run.base.slice(0, 8))],
        Tasks: counts(run),
        Agents: agents.length && agents.map((one) => h("div", {}, agentLink(`${one.name}@${run.host}`, one.name), " ", one.state !== "ready" && [badge(one.state), " ", name(one.detail)])),
        "Set-up": options.setup && code(options.setup),
        Check: options.check ? code(options.check) : "none",
        Combined: branch && [code(branch), " ", badge(check ?? "unchecked")],
        Next: run.state !== "refused" && [h("div", {}, code(`fleettrio review --name ${shellWord(run.name)}`)), canMerge && code(`git merge ${shellWord(branch)}`)],
      }),
      warnings.map((warning) => problemText(`Warning: ${warning}`)),
      verbatim(detail)),
    h("div", { class: "card", "data-key": "tasks" }, h("table", { class: "tasks" },
      h("thead", {}, h("tr", {}, h("th", { class: "number" }, "#"), h("th", {}, "State"), h("th", {}, "Task"), h("th", { class: "number" }, "Changes"))),
      lazy(h("tbody", {}), tasks, () => tasks.map(taskRow)))),
  ];
}

function diff({ n, commit }) {
  const patch = load("run-diff", `${state.runId}/${n}`, { commit });
  if (patch?.problem) return problemText(patch.problem);
  if (!patch?.text) return empty(patch ? "Nothing has changed." : "Loading…");
  const line = (text) => h("span", { class: LINE_KINDS.find(([start]) => text.startsWith(start))?.[1] }, text);
  return lazy(h("pre", { class: "diff", dir: "ltr", tabindex: 0 }), patch, () => patch.text.split(/(?<=\n)/).map(line));
}

const attempt = (one) =>
  h("div", {}, time(one.started_at), " ", name(one.agent), ": ", name(one.outcome || "working"), !one.is_counted && " (not counted)", h("div", { class: "hint" }, name(one.detail)));

const taskDetails = ({ task, text, follow_ups: followUps, history, output, files, changed_lines: changedLines }) => [
  h("article", { class: "card", "data-key": "summary" }, facts({
    State: [badge(task.state), " ", h("span", { class: "remarks" }, name(remarks(task)))],
    Branch: task.branch && [code(task.branch), task.commit && [" at ", code(task.commit.slice(0, 8))]],
    Changes: diffSize(task.changes),
    Attempts: history.length && history.map(attempt),
    Kept: task.kept.length && task.kept.map((ref) => h("div", {}, code(ref))),
  })),
  card("text", "Task", verbatim(text)),
  card("follow-ups", "Follow-ups", followUps.length && followUps.map(verbatim)),
  card("answer", "Answer", verbatim(task.answer)),
  card("output", "Check output", verbatim(output)),
  card("denied", "Denied requests", task.denied.length && task.denied.map(verbatim)),
  card("questions", "Questions that the agent had to decide itself", task.questions.length && task.questions.map(verbatim)),
  card("tests", "Changed tests", verbatim(changedLines || task.tests_changed.join("\n"))),
  card("stale", "Files that set-up or the check changes", verbatim(task.stale_files.join("\n"))),
  card("large", "Large files", verbatim(Object.entries(task.large_files).map(([file, bytes]) => `${file}: ${Math.round(bytes / 2 ** 20)} MiB`).join("\n"))),
  card("files", "Changed files", verbatim(files.join("\n"))),
  card("diff", "Diff", task.commit && diff(task)),
];

export function runPage() {
  const { run, run_task: detail, run_error: problem } = state;
  return [
    detail ? heading(h("a", { href: runUrl(state.runId) }, "← ", name(run.summary.name)), h("h2", {}, `${detail.task.n}. `, name(detail.task.title)))
      : heading(h("a", { href: "#/runs" }, "← Runs"), run && h("h2", {}, name(run.summary.name))),
    problem && h("div", { class: "card", "data-key": "problem" }, problemText(problem), run && h("p", { class: "note" }, "The data below is out of date.")),
    detail ? taskDetails(detail) : run ? overview(run) : !problem && empty("Loading…"),
  ];
}
