// The dialog that asks before an action that discards work.

import { h, patch } from "./dom.js";

const dialog = document.body.appendChild(h("dialog", { id: "confirm", "aria-labelledby": "confirm-title" }));

/** Ask `question`. The button `label` then performs `action` on `target`, as any other button does. */
export function confirm(question, consequences, label, action, target) {
  patch(dialog,
    h("h2", { id: "confirm-title" }, question),
    consequences,
    h("div", { class: "actions", "data-key": "actions" },
      h("button", { type: "button", name: "keep", autofocus: true }, "Keep it"),
      h("button", { type: "button", class: "danger", "data-action": action, "data-target": target }, label)));
  dialog.showModal();
}

dialog.addEventListener("click", (event) => {
  if (event.detail > 1) event.stopPropagation(); // the rest of a double click that opened the dialog
  else if (event.target.closest("button")) dialog.close();
});
window.addEventListener("hashchange", () => dialog.close());
