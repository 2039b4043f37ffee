// Adds what a run needs and `opencode acp` 2.2.5 leaves out. It runs in opencode's server, which has no access to the
// ACP stream, so it writes its notifications to the named pipe in the option `reports`.
//
// - The response to a prompt omits the tokens of subagents and compactions, and all tokens if the turn has failed.
// - An error has no status and no reset time, and a lost login not even its text.
// - A response that the provider has not finished looks like a whole answer.
// - A turn ends while its background work runs. The model then continues, and nothing reports that.
// - The model is told that nobody can answer its question, and the run would not learn of it.
// - The default agent may be one that cannot edit.

import { openSync, writeSync } from "node:fs"

const SPENDING = ["session.step.ended", "session.step.failed", "session.compaction.ended", "session.compaction.failed"]
const PIPE = Symbol.for("fleettrio.reports") // its name is removed once it is open, and this module may be loaded again

function report(name, params = {}) {
  writeSync(globalThis[PIPE], `${JSON.stringify({ method: `_fleettrio/${name}`, params })}\n`)
}

function reporter() {
  const steps = new Map() // the latest of each session
  return ({ id, type, data }) => {
    const sessionId = data.sessionID
    const step = steps.get(sessionId) ?? { model: "", finish: "" }
    if (SPENDING.includes(type) && data.tokens) {
      const { input, output, reasoning, cache } = data.tokens
      report("usage", { id, model: step.model, input: input + cache.read + cache.write, output: output + reasoning })
    }
    switch (type) {
      case "session.step.started":
        steps.set(sessionId, { model: `${data.model.providerID}/${data.model.id}`, finish: "" })
        break
      case "session.step.ended":
        step.finish = data.finish
        break
      case "session.execution.failed":
        report("error", { sessionId, ...data.error })
        break
      case "session.execution.succeeded":
        report("idle", { sessionId, finish: step.finish })
    }
  }
}

// opencode tells a session of the end of its background work by a notice in its inbox.
class Notices {
  #pending = new Map()
  #next = Promise.withResolvers()

  observe({ type, data }) {
    if (type === "session.inbox.enqueued" && data.item.type === "synthetic") {
      this.#pending.set(data.inboxID, { session: data.sessionID, text: JSON.stringify(data.item) })
      this.#next.resolve()
      this.#next = Promise.withResolvers()
    } else if (type === "session.inbox.delivered" || type === "session.inbox.cancelled") {
      this.#pending.delete(data.inboxID)
    }
  }

  // Events reach a plugin later than hooks do, so only a notice that names the work shows that it has ended.
  async waitForAny(session, names) {
    const isAwaited = (notice) => notice.session === session && names.some((name) => notice.text.includes(name))
    while (!this.#pending.values().some(isAwaited)) await this.#next.promise
  }
}

async function selectEditingAgent(context, sessionID) {
  const session = await context.session.get({ sessionID })
  if (session.parentID || session.agent) return
  const [agent] = (await context.agent.list()).data // the default comes first
  const rule = agent.permissions.findLast(({ action, resource }) => ["edit", "*"].includes(action) && resource === "*")
  if (agent.id === "plan" || rule?.effect === "deny") await context.session.switchAgent({ sessionID, agent: "build" })
}

export default {
  id: "fleettrio.headless",
  async setup(context) {
    globalThis[PIPE] ??= openSync(context.options.reports, "w")
    const notices = new Notices()
    const reportEvent = reporter()
    const follow = async () => {
      for await (const event of context.event.subscribe()) {
        notices.observe(event)
        reportEvent(event)
      }
    }
    follow().catch((error) => report("failed", { message: String(error) }))

    // Input that arrives during this hook continues the same turn.
    await context.session.hook("experimental.idle", async ({ sessionID, background }) => {
      const own = background.filter((work) => work.sessionID === sessionID)
      const names = own.map((work) => work.shellID ?? work.childSessionID ?? work.jobID ?? work.path)
      if (names.length) await notices.waitForAny(sessionID, names)
    })
    await context.tool.hook("execute.before", ({ tool, input }) => {
      if (tool === "question") report("question", input)
    })
    await context.session.hook("prompt", ({ sessionID }) => selectEditingAgent(context, sessionID))
    report("loaded")
  },
}
