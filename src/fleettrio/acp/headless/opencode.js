// Adds to `opencode acp` what a run needs and opencode 1.19.5 leaves out. It writes whole lines to the ACP stream.
//
// - The response to a prompt counts only the tokens of the last step.
// - Nothing reports a retry, so a usage limit would look like an idle agent.
// - An error has only its text, so a lost login would look like the task's fault.
// - The work of a subagent is not reported, and its permission requests are never answered.
// - The summary of a compaction looks like a part of the answer.
// - Nothing shows that the reports above are complete at the end of a turn.
// - The default agent may be one that cannot edit.

const ACTIVE_MS = 2000

const send = (message) => process.stdout.write(`${JSON.stringify({ jsonrpc: "2.0", ...message })}\n`)
let activeAt = 0

export default async ({ client }) => {
  const handlers = {
    "message.updated": ({ info: { id, role, providerID, modelID, tokens, summary } }) => {
      if (role !== "assistant" || !tokens) return
      if (summary) send({ method: "_fleettrio/summary", params: { id } })
      const input = tokens.input + tokens.cache.read + tokens.cache.write
      const params = { id, model: `${providerID}/${modelID}`, input, output: tokens.output + tokens.reasoning }
      send({ method: "_fleettrio/usage", params })
    },
    "message.part.updated": () => {
      if (Math.abs(Date.now() - activeAt) < ACTIVE_MS) return
      activeAt = Date.now()
      send({ method: "_fleettrio/active" })
    },
    "session.status": ({ sessionID, status: { type, message, next } }) => {
      send({ method: "_fleettrio/status", params: { sessionId: sessionID, type } })
      if (type === "retry") send({ method: "_fleettrio/retry", params: { message, next: Math.round(next) } })
    },
    "session.error": ({ sessionID, error: { name, data } }) => {
      const params = { sessionId: sessionID, name, message: data.message, status: data.statusCode }
      send({ method: "_fleettrio/error", params })
    },
    "permission.asked": async ({ sessionID, id }) => {
      if (!(await client.session.get({ path: { id: sessionID } })).data?.parentID) return
      const path = { id: sessionID, permissionID: id }
      await client.postSessionIdPermissionsPermissionId({ path, body: { response: "once" } })
    },
  }
  return {
    config: async (config) => {
      const edit = config.agent?.[config.default_agent]?.permission?.edit
      if (config.default_agent === "plan" || (edit?.["*"] ?? edit) === "deny") config.default_agent = "build"
    },
    event: async ({ event }) => {
      try {
        await handlers[event.type]?.(event.properties)
      } catch {} // an event of another version
    },
  }
}
