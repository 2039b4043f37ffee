// An agent's latest output. It stands still while the user has scrolled up or selected text, because each update
// also drops lines from the top.

import { handlers } from "./actions.js";
import { h } from "./dom.js";
import { changed } from "./state.js";
import { button } from "./widgets.js";

const SLACK_PX = 8;
const screen = () => document.getElementById("output");

/** The box is laid out from the bottom, so it follows new lines at `scrollTop` 0, and is negative above that. */
function isBeingRead(box) {
  const selection = getSelection();
  const isSelected = !selection.isCollapsed && selection.containsNode(box, true);
  return box.scrollTop < -SLACK_PX || isSelected || box.matches(":active");
}

/** A line that only draws a rule or the edge of a box. It is as wide as the agent's terminal, so it is not wrapped. */
const RULE = /^( *[-=_\u2500-\u259f]{20,})$/m;

const withoutBlankRuns = (text) => text.split("\n").map((line) => line.trimEnd()).join("\n").replace(/\n{3,}/g, "\n\n").replace(/^\n+/, "").trimEnd();
const withRules = (text) => text.split(RULE).map((part, index) => (index % 2 ? h("span", { class: "rule" }, part) : part));

export function output(agent, screenText) {
  const latest = withoutBlankRuns(screenText);
  const box = screen()?.dataset.key === agent && screen();
  const text = box && isBeingRead(box) ? box.textContent : latest;
  return [
    h("div", { class: "title", "data-key": "title" }, h("h3", {}, "Output"),
      text !== latest && [h("span", { class: "hint" }, "Held while you read"), button("Show latest", "follow-output")]),
    h("div", { id: "output", "data-key": agent, tabindex: 0, role: "region", "aria-label": "Output" }, h("pre", { dir: "ltr" }, withRules(text))),
  ];
}

handlers.set("follow-output", () => {
  getSelection().removeAllRanges();
  screen().scrollTop = 0;
});
document.addEventListener("scrollend", (event) => event.target === screen() && changed(), true);
