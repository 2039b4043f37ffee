// The fleettrio plugin for opencode. It reports session events to the daemon through the same hook program that other
// harnesses run, and appends the agent's queued messages to each prompt. It also passes on the answer to a
// permission request or a question.
//
// Without a daemon it does nothing. opencode never waits for it longer than LIMIT_MS, and loading it twice is harmless.
// Events are reported one at a time, in order. A turn lasts from a prompt until the session is idle, and is identified by
// its first prompt.

import { spawn } from "node:child_process"

const HOOK = JSON.parse(process.env.FLEETTRIO_HOOK || '["fleettrio-hook"]')
const LIMIT_MS = 8000
const ACTIVE_MS = 3000 // minimum interval between two reports of activity
const MAX_CHARS = 262144 // limit on a reported prompt
const MAX_OUTPUT_CHARS = 2097152 // above every body limit, so the reply marks the cut

// opencode can load the plugin from two places and initialise it again, after which only some instances get events.
const shared = (globalThis[Symbol.for("fleettrio.state")] ??= {
  parents: new Map(), // session → its parent session, or ""
  turns: new Map(), // session → its running turn: { id, prompt (the latest), prompts, error, hasRetried }
  queue: Promise.resolve(),
})
globalThis[Symbol.for("fleettrio.plugin")] = true // disables an installed copy from release 0.1.0
const { parents, turns } = shared
const calls = (shared.calls ??= new Map()) // id of a running tool call → { turn, tool, args }
const activeAt = (shared.activeAt ??= new Map()) // session → when its activity was last reported
const inOrder = (step) => (shared.queue = shared.queue.then(step).catch(() => {}))

export const Fleettrio = async ({ client, serverUrl }) => {
  const api = serverUrl ? String(serverUrl) : ""

  const parentOf = async (session) => {
    if (!parents.has(session)) {
      const found = await client.session.get({ path: { id: session } }).catch(() => undefined)
      parents.set(session, found?.data?.parentID ?? "")
    }
    return parents.get(session)
  }

  const tell = async (event, session, more = {}, onReported = undefined) => {
    const parent = session ? await parentOf(session) : ""
    const message = turns.get(session)?.id
    const input = { event, session, parent, api, message, ...more }
    const { stdout } = await run(["opencode"], input, onReported ? 0 : LIMIT_MS, onReported)
    return stdout ? JSON.parse(stdout) : undefined
  }

  // The last assistant message that answers this prompt, or a later one such as a compaction.
  const answerTo = async (session, prompt) => {
    const all = (await client.session.messages({ path: { id: session } })).data ?? []
    const start = all.findIndex(({ info }) => info.id === prompt.id)
    const later = new Set(start < 0 ? [] : all.slice(start).map(({ info }) => info.id))
    return all.findLast(({ info }) => info.role === "assistant" && later.has(info.parentID))
  }

  // The daemon answers only if it cannot type into the pane. The prompt keeps the user's agent and model.
  const awaitMessage = async (session, { agent, model }) => {
    const { code, stderr } = await run(["wait", "opencode"], { session })
    if (code !== 2) return
    await client.session.promptAsync({
      path: { id: session },
      body: { agent, model, parts: [{ type: "text", text: stderr }] },
    })
  }

  // The hook reports the request and then waits for a decision, while the dialog stays open and later events go ahead.
  const awaitDecision = async ({ sessionID, id, permission, patterns, metadata, tool }, onReported) => {
    const call = calls.get(tool?.callID)
    const title = call && call.tool !== permission ? `${call.tool} (${permission})` : permission
    // A diff shows an edit better than the tool's arguments do.
    const { diff, filepath } = metadata ?? {}
    const details = diff ? { filepath, diff } : { ...metadata, ...(call?.args ?? { patterns }) }
    const answer = await tell("permission.asked", sessionID, { id, title, details }, onReported)
    if (!answer?.response) return
    await client.postSessionIdPermissionsPermissionId({ path: { id: sessionID, permissionID: id }, body: answer })
  }
  // The plugin's client has no method for this route.
  const awaitAnswer = async ({ sessionID, id, questions }, onReported) => {
    const body = await tell("question.asked", sessionID, { id, title: "question", details: { questions } }, onReported)
    if (body?.answers) await client._client.post({ url: `/question/${encodeURIComponent(id)}/reply`, body })
  }
  const untilReported = (wait) => (request) =>
    new Promise((reported) => {
      setTimeout(reported, LIMIT_MS).unref?.()
      wait(request, reported).then(reported, reported)
    })
  const questionClosed = ({ sessionID, requestID }) => tell("question.replied", sessionID, { id: requestID })

  // With a parent, the event changes no turn or session. With a `tool_use_id`, it cannot fill the hook's spool.
  const reportActivity = (session) => {
    if (Math.abs(Date.now() - (activeAt.get(session) ?? 0)) < ACTIVE_MS) return
    activeAt.set(session, Date.now())
    tell("activity", session, { parent: session, tool_use_id: "" }).catch(() => {})
  }

  const happened = {
    "session.idle": async ({ sessionID }) => {
      const turn = turns.get(sessionID)
      if (!turn) return
      const answer = await answerTo(sessionID, turn.prompt)
      const isComplete = answer?.info.time?.completed
      const error = isComplete ? answer.info.error : turn.error
      if (!isComplete && !error) return // opencode repeats this event, so it is the previous turn's
      // A turn ends at a tool call when the user refuses its permission. An interrupt between two tries leaves no error.
      const finish = answer?.info.finish
      const isStopped = error ? error.name === "MessageAbortedError" : finish === "tool-calls" || (turn.hasRetried && !finish)
      const event = isStopped ? "session.interrupted" : error ? "session.error" : "session.idle"
      turns.delete(sessionID)
      for (const [id, call] of calls) if (call.turn === turn) calls.delete(id)
      const words = text(answer?.parts, MAX_OUTPUT_CHARS)
      const failure = event === "session.error" ? describe(error) : undefined
      await tell(event, sessionID, { message: turn.id, prompts: turn.prompts, words, finish, error: failure })
      if (!(await parentOf(sessionID))) awaitMessage(sessionID, turn.prompt).catch(() => {})
    },
    "session.status": async ({ sessionID, status }) => {
      // This precedes `session.idle`, at which an older copy of the plugin would report the end without its error.
      if (status?.type === "idle") return happened["session.idle"]({ sessionID })
      if (status?.type !== "retry" || !turns.has(sessionID)) return
      turns.get(sessionID).hasRetried = true
      const error = { message: status.message?.slice(0, MAX_CHARS), next: Math.round(status.next) }
      await tell("session.retry", sessionID, { error })
    },
    // The turn may go on, as it does after a context overflow.
    "session.error": ({ sessionID, error }) => {
      if (turns.has(sessionID)) turns.get(sessionID).error = error ?? {}
    },
    "session.created": async ({ info }) => {
      parents.set(info.id, info.parentID ?? "")
      await tell("session.created", info.id)
    },
    "session.compacted": ({ sessionID }) => tell("session.compacted", sessionID),
    "session.deleted": ({ info }) => tell("session.deleted", info.id),
    "permission.asked": untilReported(awaitDecision),
    "permission.replied": ({ sessionID, requestID, reply }) =>
      tell("permission.replied", sessionID, { id: requestID, reply }),
    "question.asked": untilReported(awaitAnswer),
    "question.replied": questionClosed,
    "question.rejected": questionClosed,
  }

  await inOrder(() => tell("plugin.started", ""))
  return {
    event: async ({ event }) => {
      if (event.type === "message.part.delta") reportActivity(event.properties.sessionID)
      if (happened[event.type]) await inOrder(() => happened[event.type](event.properties ?? {}))
    },
    "chat.message": ({ sessionID }, output) =>
      inOrder(async () => {
        if (turns.get(sessionID)?.prompt.id === output.message.id) return
        const prompts = [...(turns.get(sessionID)?.prompts ?? []), excerpt(text(output.parts))]
        turns.set(sessionID, { id: turns.get(sessionID)?.id ?? output.message.id, prompt: output.message, prompts })
        const answer = await tell("chat.message", sessionID, { prompt: text(output.parts) })
        if (answer?.context) output.parts.push(behind(output, sessionID, answer.context))
      }),
    "tool.execute.before": async ({ tool, sessionID, callID }, { args }) => {
      calls.set(callID, { turn: turns.get(sessionID), tool, args })
      reportActivity(sessionID)
    },
    "tool.execute.after": async ({ tool, sessionID, callID }) => {
      calls.delete(callID)
      reportActivity(sessionID)
      const turn = turns.get(sessionID)
      if (!tool.startsWith("fleet_") && !turn?.hasRetried) return
      if (turn) turn.hasRetried = false // the daemon learns that the model responds again
      await inOrder(() => tell("tool.execute.after", sessionID, { tool_use_id: callID }))
    },
  }
}

export default Fleettrio

// Parts are shown in the order of their ids: this one sorts after the user's.
const behind = (output, sessionID, context) => {
  const ids = output.parts.map((part) => part.id ?? "").sort()
  return {
    id: `${ids.at(-1) || "prt_"}z`,
    sessionID,
    messageID: output.message?.id,
    type: "text",
    text: context,
    synthetic: true,
  }
}

const describe = ({ name, data }) => ({ name, message: data?.message?.slice(0, MAX_CHARS), status: data?.statusCode })

// The end of a turn lists its prompts again, in case a report was lost. One line shows whether each is a fleet message.
const excerpt = (prompt) => ({ text: prompt.match(/^[ \t]*\[?fleettrio[ :].{0,80}/m)?.[0] ?? prompt.slice(0, 80) })

const text = (parts, limit = MAX_CHARS) =>
  (parts ?? [])
    .filter((part) => part.type === "text" && !part.synthetic)
    .map((part) => part.text)
    .join("\n")
    .slice(0, limit)

// Run the hook and collect its output. Never rejects. Without a limit, it does not keep opencode from exiting.
// With `onReported` it may wait for a decision, which it announces on its standard error.
const run = (words, input, limitMs, onReported) =>
  new Promise((resolve) => {
    const env = onReported ? { ...process.env, FLEETTRIO_HOOK_DECIDES: "1" } : process.env
    const child = spawn(HOOK[0], [...HOOK.slice(1), ...words], { env })
    if (onReported) child.stderr.once("data", onReported)
    const output = { stdout: "", stderr: "" }
    const timer = limitMs && setTimeout(() => child.kill("SIGKILL"), limitMs)
    const done = (code) => {
      clearTimeout(timer)
      resolve({ code, ...output })
    }
    child.on("error", () => done()).on("close", done)
    for (const name in output) child[name].setEncoding("utf8").on("data", (chunk) => (output[name] += chunk))
    if (!limitMs) for (const handle of [child, child.stdout, child.stderr]) handle.unref?.()
    child.stdin.on("error", () => {}).end(JSON.stringify(input))
  })
