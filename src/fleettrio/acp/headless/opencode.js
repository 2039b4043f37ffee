// Adds to `opencode acp` what a run needs and opencode 1.19.5 leaves out. It writes whole lines to the ACP stream.
//
// - The response to a prompt counts only the tokens of the last step.
// - Nothing reports a retry, so a usage limit would look like an idle agent.
// - An error has only its text, so a lost login would look like the task's fault.
// - The work of a subagent is not reported, and its permission requests are never answered.
// - A denial has no text.
// - The summary of a compaction looks like a part of the answer.
// - The default agent may be one that cannot edit.

import { StringDecoder } from "node:string_decoder"

const REJECTED = "The user rejected permission to use this specific tool call."
const KINDS = { bash: "execute", edit: "edit" }
const OPTIONS = [
  { optionId: "once", kind: "allow_once" },
  { optionId: "reject", kind: "reject_once" },
]
const ACTIVE_MS = 2000

const send = (message) => process.stdout.write(`${JSON.stringify({ jsonrpc: "2.0", ...message })}\n`)
const waiting = new Map() // id of a request → the function that takes its result
const decoder = new StringDecoder()
let unread = ""
let activeAt = 0

const receive = (data) => {
  const lines = (unread + decoder.write(data)).split("\n")
  unread = lines.pop()
  for (const line of lines) {
    try {
      const { id, result } = JSON.parse(line)
      waiting.get(id)?.(result)
      waiting.delete(id)
    } catch {} // the end of a line that began before the first request
  }
}

const ask = (id, params) =>
  new Promise((resolve) => {
    if (!process.stdin.listeners("data").includes(receive)) process.stdin.on("data", receive)
    waiting.set(id, resolve)
    send({ id, method: "session/request_permission", params })
  })

export default async ({ client, worktree }) => {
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
    "session.status": ({ status: { type, message, next } }) => {
      if (type === "retry") send({ method: "_fleettrio/retry", params: { message, next: Math.round(next) } })
    },
    "session.error": ({ sessionID, error: { name, data } }) => {
      const params = { sessionId: sessionID, name, message: data.message, status: data.statusCode }
      send({ method: "_fleettrio/error", params })
    },
    "permission.asked": async ({ sessionID, id, permission, patterns, metadata }) => {
      if (!(await client.session.get({ path: { id: sessionID } })).data?.parentID) return
      const locations = permission === "edit" ? patterns.map((path) => ({ path: `${worktree}/${path}` })) : []
      const rawInput = { patterns, ...metadata }
      const toolCall = { toolCallId: id, title: permission, kind: KINDS[permission] ?? "other", locations, rawInput }
      const result = await ask(id, { sessionId: sessionID, toolCall, options: OPTIONS })
      const body = { response: result?.outcome?.optionId ?? "reject" }
      await client.postSessionIdPermissionsPermissionId({ path: { id: sessionID, permissionID: id }, body })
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
    "experimental.chat.messages.transform": async (_, { messages }) => {
      for (const { state } of messages.flatMap(({ parts }) => parts)) {
        if (state?.error?.endsWith(REJECTED)) state.error = process.env.FLEETTRIO_DENIAL
      }
    },
  }
}
