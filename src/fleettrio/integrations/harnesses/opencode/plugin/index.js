// The fleettrio plugin for opencode's server. It reports session events to the daemon through the same hook program
// that other harnesses run, and adds the agent's queued messages to a prompt. It also passes on the answer to a
// permission request or a question. It imports no other file, because `fleettrio setup` copies it.
//
// Without a daemon it does nothing. opencode never waits for it longer than LIMIT_MS. Events are reported one at a
// time, in order.
//
// A turn begins with an input and is identified by it. It lasts until the session stops, or until the model has
// answered and gets another prompt, or the result of background work. A prompt that is submitted during a turn is
// reported only when the model gets it, because the user can still withdraw it.

import { spawn } from "node:child_process"

const ID = "fleettrio"
const HOOK = JSON.parse(process.env.FLEETTRIO_HOOK || '["fleettrio-hook"]')
const LIMIT_MS = 8000
const ACTIVE_MS = 3000 // minimum interval between two reports of activity
const MAX_CHARS = 262144 // limit on a reported prompt or error
const MAX_OUTPUT_CHARS = 2097152 // above every body limit, so the reply marks the cut
const ANSWERS = { id: "fleettrio", methods: {}, events: { answered: { schema: { type: "object" } } } }
const NOTIFICATION = "<system_notification>" // stands for an input that neither the user nor fleettrio wrote

// opencode loads the plugin once for each folder, and again when its settings change.
const shared = (globalThis[Symbol.for("fleettrio.sessions")] ??= { sessions: new Map(), queue: Promise.resolve() })
const inOrder = (step) => (shared.queue = shared.queue.then(step).catch(() => {}))

const newSession = (id, parent) => ({
  id,
  parent,
  turn: undefined,
  inputs: new Map(), // id → an input that the model has yet to get
  calls: new Map(), // id → a running tool call: { name, input }
  work: new Map(), // id → the kind of background work, until the model is told of its end
  activeAt: 0,
})

const newTurn = (id) => ({
  id,
  hasBegun: false, // the model has begun to respond
  prompts: [],
  words: "", // the text of the model's latest response
  finish: undefined, // why that response ended; undefined while it streams, and after it broke off
  hasRetried: false,
  started: [], // the background work that it has started
  ended: [], // the background work of whose end it was told
})

const setup = async (opencode) => {
  // An agent's command has started this private server, which has inherited the agent's identity.
  const isNested = process.env.OPENCODE_SESSION_ID && process.argv.includes("--stdio")
  if (isNested) return

  const sessionOf = async (sessionID) => {
    if (!shared.sessions.has(sessionID)) {
      const { parentID } = await opencode.session.get({ sessionID })
      shared.sessions.set(sessionID, newSession(sessionID, parentID ?? ""))
    }
    return shared.sessions.get(sessionID)
  }

  // The daemon answers only if it cannot type into the pane.
  const awaitMessage = async (session) => {
    const { code, stderr } = await run(["wait", "opencode"], { session: session.id })
    if (code === 2) await opencode.session.prompt({ sessionID: session.id, text: stderr })
  }

  const stop = async (session, event, error) => {
    if (!session.turn) return
    await endTurn(session, event, error)
    if (!session.parent) awaitMessage(session).catch(() => {})
  }

  // The hook reports the request and then waits for a decision, while the dialog stays open and later events go ahead.
  const awaitDecision = async (session, { id, action, resources, metadata, source }, onReported) => {
    const call = session.calls.get(source?.id)
    const title = call && call.name !== action ? `${call.name} (${action})` : action
    // A diff shows an edit better than the tool's arguments do.
    const diff = metadata?.files?.map((file) => file.patch).join("")
    const details = diff ? { files: resources, diff } : { ...metadata, ...(call?.input ?? { resources }) }
    const answer = await tell("permission.asked", session, { id, title, details }, onReported)
    if (!answer?.response) return
    await opencode.permission.reply({ sessionID: session.id, requestID: id, decision: answer.response })
  }

  // `tui.js` fills in the form. Any other form than a question's is reported as a dialog that only the user can answer.
  const terminal = await opencode.rpc.register(ANSWERS, {})
  const awaitAnswer = async (session, { form }, onReported) => {
    const call = form.metadata?.kind === "question" && session.calls.get(form.metadata.tool.id)
    const title = call ? "question" : form.title
    const details = call ? call.input : { fields: form.fields }
    const reply = await tell("question.asked", session, { id: form.id, title, details }, onReported)
    if (!reply?.answers) return
    const valueOf = (field, index) => (field.type === "multiselect" ? reply.answers[index] : reply.answers[index][0])
    const answer = Object.fromEntries(form.fields.map((field, index) => [field.key, valueOf(field, index)]))
    await terminal.events.emit("answered", { sessionID: session.id, formID: form.id, answer })
  }

  const handlers = {
    "session.created": (session) => tell("session.created", session),
    "session.compaction.ended": (session) => tell("session.compacted", session),
    "session.inbox.enqueued": (session, { inboxID, item }) => session.inputs.set(inboxID, item),
    "session.inbox.cancelled": async (session, { inboxID }) => {
      session.inputs.delete(inboxID)
      if (session.turn?.id === inboxID) await stop(session, "session.interrupted")
    },
    "session.inbox.delivered": (session, { inboxID }) => receive(session, inboxID),

    "session.step.started": ({ turn }) => {
      if (!turn) return
      turn.hasBegun = true
      // opencode has the model continue a response that was cut or broke off. The parts are one answer.
      const isContinued = turn.finish === undefined || turn.finish === "length"
      if (!isContinued) turn.words = ""
      turn.finish = undefined
    },
    "session.text.ended": ({ turn }, { text }) => {
      if (turn) turn.words = (turn.words + text).slice(0, MAX_OUTPUT_CHARS)
    },
    "session.step.ended": ({ turn }, { finish }) => {
      if (turn) turn.finish = finish
    },
    "session.text.delta": reportActivity,
    "session.reasoning.delta": reportActivity,
    "session.retry.scheduled": async (session, { error, at }) => {
      if (!session.turn) return
      session.turn.hasRetried = true
      await tell("session.retry", session, { error: { ...describe(error), next: Math.round(at) } })
    },

    // Before the turn has begun, this ends something else, such as a compaction.
    "session.execution.succeeded": (session) => session.turn?.hasBegun && stop(session, "session.idle"),
    "session.execution.failed": (session, { error }) => stop(session, "session.error", describe(error)),
    "session.execution.interrupted": (session) => stop(session, "session.interrupted"),

    "session.tool.input.started": (session, { id, name }) => Object.assign(callOf(session, id), { name }),
    "session.tool.called": (session, { id, input }) => {
      Object.assign(callOf(session, id), { input })
      if (session.turn) session.turn.words = ""
      reportActivity(session)
    },
    "session.tool.success": endCall,
    "session.tool.failed": endCall,

    "permission.asked": untilReported(awaitDecision),
    "permission.replied": (session, { requestID, reply }) =>
      tell("permission.replied", session, { id: requestID, reply }),
    "form.created": untilReported(awaitAnswer),
    "form.replied": (session, { id }) => tell("question.replied", session, { id }),
    "form.cancelled": (session, { id }) => tell("question.replied", session, { id }),
  }

  const handle = async ({ type, data }) => {
    const sessionID = data.sessionID ?? data.form.sessionID
    if (type === "session.deleted") return forget(sessionID)
    await handlers[type](await sessionOf(sessionID), data)
  }

  await opencode.session.hook("prompt", (input) =>
    inOrder(async () => {
      const session = await sessionOf(input.sessionID)
      if (session.turn) return
      session.turn = newTurn(input.messageID)
      const answer = await reportPrompt(session, "chat.message", input.prompt.text)
      if (!answer?.context) return
      input.delivery = "steer" // or the model would answer the context alone
      await opencode.session.synthetic({ sessionID: session.id, text: answer.context, resume: false })
    }),
  )

  const unloaded = new AbortController()
  const listen = async () => {
    for await (const event of opencode.event.subscribe({ signal: unloaded.signal })) {
      if (event.type in handlers || event.type === "session.deleted") inOrder(() => handle(event))
    }
  }
  listen().catch(() => {})
  inOrder(() => tell("plugin.started", newSession("", "")))
  return async () => {
    unloaded.abort()
    await shared.queue // `opencode run` exits as soon as its turn has ended
  }
}

export default { id: ID, setup }

// Turns

const receive = async (session, id) => {
  const input = session.inputs.get(id)
  session.inputs.delete(id)
  if (session.turn?.id === id) return
  if (input?.type === "synthetic") return receiveNotification(session, id, input.payload.metadata)
  // An input that was queued before the plugin was loaded has no known text, and so counts as the user's.
  if (input && input.type !== "user") return
  if (session.turn?.finish === "stop") await endTurn(session, "session.idle")
  session.turn ??= newTurn(id)
  await reportPrompt(session, "queued.message", input?.payload.text ?? "")
}

const receiveNotification = async (session, id, metadata) => {
  const work = metadata?.shellID ?? metadata?.childID ?? metadata?.jobID
  // The work may be another task's, so the response to it must not replace this turn's answer.
  if (session.work.has(work) && session.turn?.finish === "stop") await endTurn(session, "session.idle")
  const ended = session.work.delete(work) ? [work] : []
  if (session.turn) {
    session.turn.ended.push(...ended)
    return
  }
  session.turn = { ...newTurn(id), prompts: [{ ended }] }
  await tell("notification", session, { prompt: NOTIFICATION, work: { ended } })
}

// The end of a turn lists its prompts again, in case a report was lost. One line shows whether each is a fleet message.
const reportPrompt = (session, event, text) => {
  session.turn.prompts.push({ text: text.match(/^[ \t]*\[?fleettrio[ :].{0,80}/m)?.[0] ?? text.slice(0, 80) })
  return tell(event, session, { prompt: text.slice(0, MAX_CHARS) })
}

const endTurn = async (session, event, error) => {
  const { prompts, words, finish, started, ended } = session.turn
  const work = { started, ended, running: Object.fromEntries(session.work) }
  const reported = tell(event, session, { prompts, words, finish, error, work })
  session.turn = undefined
  session.calls.clear()
  await reported
}

const forget = async (sessionID) => {
  const session = shared.sessions.get(sessionID)
  shared.sessions.delete(sessionID)
  if (session) await tell("session.deleted", session)
}

const describe = ({ type, message, status, response, retryAfterMs }) => ({
  type,
  message: message.slice(0, MAX_CHARS),
  status,
  response: { body: response?.body.slice(0, MAX_CHARS) },
  retryAfterMs,
})

// Tools

const callOf = (session, id) => {
  if (!session.calls.has(id)) session.calls.set(id, {})
  return session.calls.get(id)
}

const endCall = async (session, { id, metadata }) => {
  const { name = "" } = callOf(session, id)
  const { turn } = session
  session.calls.delete(id)
  reportActivity(session)
  if (!turn) return

  const work = metadata?.shellID ?? metadata?.sessionID ?? metadata?.jobID
  if (work && metadata.status === "running") {
    session.work.set(work, metadata.sessionID ? "subagent" : "command")
    turn.started.push(work)
  }

  // The daemon must learn that the model has the result of a fleet tool, or that it responds again.
  if (!name.startsWith("fleet_") && !turn.hasRetried) return
  turn.hasRetried = false
  await tell("tool.execute.after", session, { tool_use_id: id })
}

// The hook

const tell = async (event, session, more = {}, onReported = undefined) => {
  const input = { event, session: session.id, parent: session.parent, message: session.turn?.id, ...more }
  const { stdout } = await run(["opencode"], input, onReported ? 0 : LIMIT_MS, onReported)
  return stdout ? JSON.parse(stdout) : undefined
}

// With a parent, the event changes no turn or session. With a `tool_use_id`, it cannot fill the hook's spool.
const reportActivity = (session) => {
  if (Math.abs(Date.now() - session.activeAt) < ACTIVE_MS) return
  session.activeAt = Date.now()
  tell("activity", session, { parent: session.id, tool_use_id: "" }).catch(() => {})
}

// Make a handler that holds back later events only until its hook has reported the request.
const untilReported = (wait) => (session, request) =>
  new Promise((reported) => {
    setTimeout(reported, LIMIT_MS).unref?.()
    wait(session, request, reported).then(reported, reported)
  })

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
