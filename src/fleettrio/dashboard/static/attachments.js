// A message's attachments. Their content is only ever saved, never displayed.

import { handlers } from "./actions.js";
import { get, getBlob } from "./api.js";
import { h } from "./dom.js";
import { changed } from "./state.js";
import { badge, button, name, size } from "./widgets.js";

const RECHECK_MS = 2000;
const REVOKE_MS = 60_000;
const LABELS = new Map([["files-pending", "still arriving"], ["not-kept", "not stored"]]);

/** For each message, why each of its files is unavailable, and when to ask again. */
const checks = new Map();

/** Return for each file why it cannot be downloaded, or null. The list is empty until that is known. */
export function fileProblems(id) {
  const check = checks.get(id) ?? checks.set(id, { problems: [], due: 0 }).get(id);
  if (performance.now() >= check.due) {
    check.due = Infinity;
    get("files", id).catch(() => null).then((problems) => {
      check.problems = problems ?? [];
      if (!problems || problems.some((problem) => problem?.reason === "files-pending")) check.due = performance.now() + RECHECK_MS;
      changed();
    });
  }
  return check.problems;
}

export function attachments(id, files) {
  if (!files?.length) return null;
  const problems = fileProblems(id);
  return h("ul", { class: "attachments", "aria-label": "Attachments" }, files.map((file, index) => {
    const problem = problems[index];
    return h("li", { "data-file": file.name },
      h("span", { class: "file-name" }, name(file.original || file.name)),
      file.original ? h("span", { class: "hint" }, "saved as ", name(file.name)) : null,
      h("span", { class: "hint" }, size(file.size)),
      h("div", { class: "actions" },
        problem ? badge(problem.reason, LABELS.get(problem.reason) ?? "unavailable") : button("Download", "download", `${id} ${file.name}`, file.name)),
      problem && h("div", { class: "hint why" }, name(problem.message)));
  }));
}

// A plain link could not send the token in a header. The browser keeps a large blob on disk.
handlers.set("download", async (target) => {
  const [, id, file] = /^(\S+) (.*)$/s.exec(target);
  try {
    const url = URL.createObjectURL(await getBlob("download", { target: id, name: file }));
    h("a", { href: url, download: file }).click();
    setTimeout(() => URL.revokeObjectURL(url), REVOKE_MS);
  } catch (problem) {
    checks.delete(id);
    throw problem;
  }
});
