// The list of runs, one run with its tasks, and one task with its diff. Nothing is formatted as Markdown.
// The server supplies the words of `fleettrio review`.

import { h, lazy } from "./dom.js";
import { load, state } from "./state.js";
import { changeButtons, stopButton, taskOf } from "./run_changes.js";
import { age, agentLink, agentUrl, badge, code, count, empty, name, problemText, runUrl, sentence, shorten, time, withCode } from "./widgets.js";

const DECISIONS_SHOWN = 10;
const LINE_KINDS = [["diff --git ", "file"], ["@@", "hunk"], ["+", "added"], ["-", "removed"]];

const heading = (...content) => h("div", { class: "heading" }, content);
const command = (text) => h("code", { class: "command" }, text.split(" ").map((word, index) => [index && " ", name(word)]));
const verbatim = (text) => text && h("pre", { dir: "ltr", tabindex: 0 }, text);
const card = (key, title, content) => content && h("article", { class: "card", "data-key": key }, h("div", { class: "title" }, h("h3", {}, title)), content);
const facts = (rows) => h("dl", {}, Object.entries(rows).map(([label, value]) => value && [h("dt", {}, label), h("dd", {}, value)]));
const counts = (run) => Object.entries(run.counts).map(([word, number]) => `${number} ${word}`).join(", ");
const shellWord = (text) => (/^[\p{L}\p{N}_/-]+$/u.test(text) ? text : `'${text.replaceAll("'", "'\\''")}'`);

/** A finished run is green only if its host finds nothing open. `fleettrio review` also judges the user's branch. */
const runBadges = (run) => [
  badge(run.state !== "finished" ? run.state : run.exit_code ? "ended" : "done", run.state),
  !["finished", "refused"].includes(run.state) && state.hosts.find((one) => one.host === run.host)?.paused && badge("paused"),
];

const taskLink = (n, ...label) => h("a", { href: `${runUrl(state.runId)}/${n}` }, label);
const taskLinks = (numbers) => numbers.length && numbers.map((n, index) => [index && ", ", taskLink(n, `task ${n}`)]);
const isFixedLater = (task) => task.notes.includes("left-failing") && task.combined === "yes";

/** Only a task that needs a look is red, so that the cause of a failure stands out from its consequences. */
const taskBadge = (task) => badge(task.to_decide.length ? "undecided" : task.state === "blocked" || task.combined === "dropped" || isFixedLater(task) ? "neutral" : task.state, task.state);

const verdictBadge = ({ verified, verification }) =>
  verification && h("span", { class: "verified" }, badge(verified ?? "neutral", verified === "done" ? "verified" : verified ?? "not verified"));

const diffSize = ({ files, insertions, deletions }) =>
  files > 0 && [`${count(files, "file")} `, h("span", { class: "added" }, `+${insertions}`), " ", h("span", { class: "removed" }, `−${deletions}`)];

const worker = ({ state: value, agent }) =>
  ["working", "checking"].includes(value) && agent && h("a", { class: "agent", href: agentUrl(`${agent}@${state.run.summary.host}`) }, name(agent));

/** Only `review` can advise a merge, because it sees the clone. Every change to a run resets `fetched_at`. */
function nextSteps({ name: runName, state: runState, fetched_at: fetchedAt }) {
  const review = `fleettrio review --name ${shellWord(runName)}`;
  const hint = (text) => h("div", { class: "hint" }, text);
  if (runState === "refused") return null;
  if (runState !== "finished") return [command(`${review} --wait`), hint("Do not merge yet. This waits for the run to finish, and fetches its branches.")];
  return [command(review), hint(`Run this before you merge: ${fetchedAt ? "it says whether that is safe in your clone" : "the latest results have not been fetched"}.`)];
}

const cause = ({ reason, quote }) => [h("div", { class: "reason" }, name(reason)), quote && h("blockquote", { dir: "auto" }, quote)];

function decisionList([title, decisions]) {
  const [shown, more] = shorten(decisions, DECISIONS_SHOWN, title);
  const subject = ([n, ...others]) => (others.length ? taskLinks([n, ...others]) : taskLink(n, `${n}. `, name(taskOf(n).title)));
  return card(title, sentence(title), shown.length > 0 && [h("ul", { class: "decisions" }, shown.map((one) => h("li", {}, subject(one.tasks), cause(one)))), more]);
}

const runItem = (run) =>
  h("li", { "data-key": `${run.id}@${run.host}` }, h("a", { class: "plain", href: runUrl(`${run.id}@${run.host}`) },
    h("div", { class: "title" }, h("strong", {}, name(run.name)), h("span", { class: "hint" }, name(run.project_name), " on ", name(run.host)), runBadges(run)),
    h("div", { class: "hint" }, counts(run), ` · started ${age(run.created_at)} ago`, run.state === "finished" && !run.fetched_at && " · not fetched yet")));

export function runList() {
  const { runs: found, runs_missing: missing = {}, runs_error: problem } = state;
  return [
    heading(h("h2", {}, "Runs")),
    h("div", { class: "card" },
      problem && problemText(problem),
      Object.entries(missing).map(([host, why]) => h("p", { class: "note", "data-host": host }, `The runs of ${host} are not listed: `, name(why))),
      found?.runs.length ? h("ul", { class: "conversations" }, found.runs.map(runItem))
        : !problem && !Object.keys(missing).length && empty(found ? ["No runs were found. Start one with ", code("fleettrio run tasks.md"), "."] : "Asking the hosts…"),
      found?.omitted > 0 && h("p", { class: "note" }, `Not shown: ${count(found.omitted, "older run")}.`)),
  ];
}

const taskRow = (task, isPlan, lookFirst) =>
  h("tr", { "data-key": task.n, class: task.n === lookFirst && "look-first" },
    h("td", { class: "number" }, String(task.n)),
    h("td", {}, taskBadge(task), " ", verdictBadge(task)),
    isPlan && h("td", { class: "after" }, task.order),
    h("td", { class: "task" }, taskLink(task.n, name(task.title || "Untitled")), h("div", { class: "remarks" }, name(task.remarks)), h("div", { class: "hint" }, worker(task))),
    h("td", { class: "number" }, diffSize(task.changes)));

function overview({ summary: run, status, verdict, coverage, tokens, quota, lists, options, agents, detail, tasks, warnings, look_first: lookFirst }) {
  const { branch, proposed, commit, check } = run.combined;
  const isPlan = tasks.some((task) => task.after.length);
  return [
    h("article", { class: "card", "data-key": "summary" },
      facts({
        State: h("span", { class: "run-status" }, name(status)),
        Combined: run.state === "finished" && (commit ? h("span", { class: check === "failed" ? "verdict removed" : "verdict" }, code(branch || proposed), ` ${verdict}`) : "none"),
        Verification: coverage.length && coverage.map((line) => h("div", { class: "coverage" }, name(withCode(line)))),
        Project: [name(run.project_name), " on ", name(run.host), ", from ", run.branch && [code(run.branch), " at "], code((run.head || run.base).slice(0, 8))],
        Agents: agents.length && agents.map((one) => h("div", {}, agentLink(`${one.name}@${run.host}`, one.name), " ", one.only_verifies && h("span", { class: "hint" }, "only verifies "), one.state !== "ready" && [badge(one.state), " ", name(one.detail)])),
        "Set-up": options.setup && code(options.setup),
        Check: options.check ? code(options.check) : "none",
        Usage: (tokens || quota.length) && [name(tokens), quota.map((one) => h("div", {}, name(one.text), one.resets_at > 0 && [", until ", time(one.resets_at)]))],
        Next: nextSteps(run),
      }),
      warnings.map((warning) => problemText({ message: `Warning: ${warning}` })),
      run.reason !== "other-check" && verbatim(detail),
      stopButton(run)),
    Object.entries(lists).map(decisionList),
    h("div", { class: "card", "data-key": "tasks" }, h("table", { class: "tasks" },
      h("thead", {}, h("tr", {}, h("th", { class: "number" }, "#"), h("th", {}, "State"), isPlan && h("th", {}, "After"), h("th", {}, "Task"), h("th", { class: "number" }, "Changes"))),
      lazy(h("tbody", {}), tasks, () => tasks.map((task) => taskRow(task, isPlan, lookFirst))))),
  ];
}

function coloured(text) {
  const line = (each) => h("span", { class: LINE_KINDS.find(([start]) => each.startsWith(start))?.[1] }, each);
  return lazy(h("pre", { class: "diff", dir: "ltr", tabindex: 0 }), text, () => text.split(/(?<=\n)/).map(line));
}

function diff({ n, commit }) {
  const patch = load("run-diff", `${state.runId}/${n}`, { commit });
  if (patch?.problem) return problemText(patch.problem);
  if (!patch?.text) return empty(patch ? "Nothing has changed." : "Loading…");
  return coloured(patch.text);
}

const attempt = (one) =>
  h("div", {}, time(one.started_at), " ", name(one.agent), ": ", name(one.outcome || "working"), one.is_settlement ? " (settlement)" : !one.is_counted && " (not counted)", h("div", { class: "hint" }, name(one.detail)));

/** Answer N is that to follow-up N, or for 0 to the task. */
function exchange({ follow_ups: followUps, answers }) {
  const ofFollowUp = (text, index) => [
    card(`follow-up-${index + 1}`, `Follow-up ${index + 1}`, verbatim(text)),
    card(`answer-${index + 1}`, `Answer to follow-up ${index + 1}`, verbatim(answers[index + 1])),
  ];
  return [card("answer", "Answer", verbatim(answers[0])), followUps.map(ofFollowUp)];
}

const decisionsAbout = (task) => Object.values(state.run.lists).flat().filter((one) => one.tasks.includes(task.n));

const isFindingShown = (task) => task.to_decide.includes("unverified") || decisionsAbout(task).some((one) => one.reason.includes(task.finding));

/** A held task shows only the lines for which it is held. */
function changedLinesTitle({ to_decide: causes }) {
  if (!causes.includes("lines")) return "Changes to the tests and the check";
  return causes.includes("tests") ? "Changes to the tests, and lines of other work that it undoes" : "Lines of other work that it undoes";
}

const taskDetails = ({ task, text, follow_ups, answers, history, output, files, changed_lines: changedLines, settlement, merge_changes: mergeChanges, repair_answer: repairAnswer, repair_output: repairOutput, verification_changes: verificationChanges }) => [
  h("article", { class: "card", "data-key": "summary" }, facts({
    State: [taskBadge(task), " ", verdictBadge(task), " ", h("span", { class: "remarks" }, name(task.remarks)), decisionsAbout(task).map(cause)],
    Agent: worker(task),
    Verification: task.finding && !isFindingShown(task) && h("span", { class: "finding" }, name(task.finding)),
    "Builds on": taskLinks(task.after),
    "Blocked by": taskLinks(task.blocked_by),
    "Conflicts with": taskLinks(task.conflicts_with),
    Branch: task.branch && [code(task.branch), task.commit && [" at ", code(task.commit.slice(0, 8))]],
    Changes: diffSize(task.changes),
    Usage: task.tokens && name(task.tokens),
    Attempts: history.length && history.map(attempt),
    Kept: task.kept.length && task.kept.map((ref) => h("div", {}, code(ref))),
    "Kept on the host": task.withheld.length && task.withheld.map(command),
    Next: !state.run.summary.fetched_at && nextSteps(state.run.summary),
  }), changeButtons(task)),
  card("caveat", "Not done, according to the answer", verbatim(task.caveat)),
  card("person", "Needs a person", verbatim(task.needs_person)),
  card("tests", changedLinesTitle(task), changedLines ? coloured(changedLines) : verbatim(task.tests_changed.join("\n"))),
  card("text", "Task", verbatim(text)),
  exchange({ follow_ups, answers }),
  card("verifier", "Answer of the verifier", verbatim(task.verification?.lines)),
  card("repair", "Answer of the repair", verbatim(repairAnswer)),
  card("repair-output", "Why the repair has failed", verbatim(repairOutput)),
  card("evidence", task.verification?.repair ? "The repair, with the verifier's tests" : "The verifier's tests", verificationChanges && coloured(verificationChanges)),
  card("conflicts", "Files that conflict", verbatim(task.conflicts.join("\n"))),
  card("settlement", "Answer of the settlement", verbatim(settlement)),
  card("resolved", "Files whose conflicts the agent resolved", verbatim(task.resolved.join("\n"))),
  card("merge", "What the agent changed in the merge", mergeChanges && coloured(mergeChanges)),
  card("output", "Check output", verbatim(output)),
  card("denied", "Denied requests", task.denied.length && task.denied.map(verbatim)),
  card("questions", "Questions that the agent had to decide itself", task.questions.length && task.questions.map(verbatim)),
  card("stale", "Files that set-up or the check changes", verbatim(task.stale_files.join("\n"))),
  card("large", "Large files", verbatim(Object.entries(task.large_files).map(([file, bytes]) => `${file}: ${Math.round(bytes / 2 ** 20)} MiB`).join("\n"))),
  card("files", "Changed files", verbatim(files.join("\n"))),
  card("diff", "Diff", task.commit && diff(task)),
];

export function runPage() {
  const { run, run_task: detail, run_error: problem } = state;
  return [
    detail ? heading(h("a", { href: runUrl(state.runId) }, "← ", name(run.summary.name)), h("h2", {}, `${detail.task.n}. `, name(detail.task.title)))
      : heading(h("a", { href: "#/runs" }, "← Runs"), run && [h("h2", {}, name(run.summary.name)), runBadges(run.summary), h("span", { class: "hint" }, "since ", time(run.summary.since))]),
    problem && h("div", { class: "card", "data-key": "problem" }, problemText(problem), run && h("p", { class: "note" }, "The data below is out of date.")),
    detail ? taskDetails(detail) : run ? overview(run) : !problem && empty("Loading…"),
  ];
}
