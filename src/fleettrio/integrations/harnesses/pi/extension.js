// The fleettrio extension for pi. It registers the MCP server, reports session events through the hook program, and
// submits the messages that the waiting hook returns. Without a daemon it does nothing.
//
// A turn lasts from a prompt until pi has settled, so it includes retries and compaction. A prompt that pi has queued
// joins the turn after a tool call, and starts the next one after a final message.

import { spawn } from "node:child_process"
import { randomUUID } from "node:crypto"

const { hook: HOOK, server: SERVER } = JSON.parse(process.env.FLEETTRIO_PI)
const LIMIT_MS = 8000
const BUSY_POLL_MS = 200
const MAX_CHARS = 262144 // limit on a reported prompt
const MAX_OUTPUT_CHARS = 2097152 // above every body limit, so the reply marks the cut
const TYPE = "fleettrio"
const FRAME = /^\[fleettrio \w+\] /

export default function (pi) {
  let session, waiting, timer
  let turn // { id, answer (the latest), isAborted, awaitsPrompt, prompts }
  let queue = Promise.resolve()
  let sequence = 0 // the daemon would take two equal events for one
  // Messages that arrived while pi was busy. In pi's own queue, an interrupt would move them into the editor.
  const held = []

  // Events are reported one at a time, in order. Resolves to the text for the model, if any.
  const report = (event, fields) => {
    const input = { event, session, turn: turn?.id, sequence: sequence++, ...fields }
    return (queue = queue.then(async () => (await run(["pi"], input, LIMIT_MS).done).stdout))
  }

  const reportEnd = (event, { id, answer, isAborted, prompts }) =>
    report(event, {
      turn: id,
      prompts: prompts.splice(0),
      stop_reason: isAborted ? "aborted" : answer?.stopReason,
      error: answer?.errorMessage?.slice(0, MAX_CHARS),
      output: text(answer, MAX_OUTPUT_CHARS),
    })

  // The previous turn's end comes second, so that the daemon does not see the agent idle and deliver another task.
  const begin = async (event, prompt) => {
    const previous = turn
    turn = { id: randomUUID(), awaitsPrompt: event === "prompt" && prompt !== undefined }
    turn.prompts = [excerpt(prompt ?? "")]
    const context = await report(event, { prompt: prompt?.slice(0, MAX_CHARS) })
    if (previous) await reportEnd("replaced", previous)
    return context
  }

  const submitHeld = (ctx) => {
    clearTimeout(timer)
    if (!held.length) return
    if (ctx.isIdle()) pi.sendUserMessage(held.shift(), { deliverAs: "followUp" })
    else timer = setTimeout(submitHeld, BUSY_POLL_MS, ctx) // the end of a compaction has no `agent_settled`
  }

  // The daemon answers only while the agent is idle.
  const awaitMessage = async (ctx) => {
    if (waiting || !session || ctx.mode !== "tui") return
    const { code, stderr } = await (waiting = run(["wait", "pi"], { session })).done
    waiting = undefined
    if (code !== 2 || !session) return
    held.push(stderr)
    submitHeld(ctx)
    awaitMessage(ctx)
  }

  pi.registerMcpServer(SERVER.name, SERVER.config)

  pi.on("session_start", async (_, ctx) => {
    session = ctx.sessionManager.getSessionId()
    const isUsed = ctx.sessionManager.getEntries().some(({ type }) => type.endsWith("message"))
    await report("session_start", { history: isUsed ? "some" : "none" })
    awaitMessage(ctx)
  })

  // pi loads the extension again for the next session.
  pi.on("session_shutdown", async ({ reason }) => {
    const reported = report("session_shutdown", { reason })
    session = undefined
    clearTimeout(timer)
    waiting?.child.kill()
    await reported
  })

  // A message that fleettrio has typed during a turn.
  pi.on("input", async ({ text, source, streamingBehavior }, ctx) => {
    if (source !== "interactive" || !streamingBehavior || !FRAME.test(text)) return
    held.push(text)
    ctx.ui.notify("Fleet message queued", "info")
    await report("held", { prompt: text })
    return { action: "handled" }
  })

  pi.on("before_agent_start", async ({ prompt, message }) => {
    if (message?.customType === TYPE) return // continues the turn
    const context = await begin("prompt", prompt)
    if (context) return { message: note(context) }
  })

  pi.on("message_start", async ({ message }) => {
    if (!turn) return
    if (message.customType === TYPE) await report("context_added")
    if (message.role !== "user") return
    if (turn.awaitsPrompt) turn.awaitsPrompt = false
    else if (turn.answer?.stopReason === "stop") await begin("queued_prompt", text(message))
    else {
      turn.prompts.push(excerpt(text(message)))
      await report("queued_prompt", { prompt: text(message) })
    }
  })

  pi.on("message_end", ({ message }) => {
    if (turn && message.role === "assistant") turn.answer = message
  })

  // pi calls each model response and its tool calls a turn.
  pi.on("turn_end", async ({ outcome, toolResults }, ctx) => {
    if (outcome !== "completed" || ctx.signal?.aborted || !toolResults.length) return
    const typed = held.splice(0).join("\n\n")
    if (typed) await report("queued_prompt", { prompt: typed })
    const context = await report("tool_results", { tool_use_id: toolResults[0].toolCallId })
    if (typed || context) pi.sendMessage(note([typed, context].filter(Boolean).join("\n\n")), { deliverAs: "steer" })
  })

  pi.on("agent_settled", async ({ aborted }, ctx) => {
    if (!turn) return
    turn.isAborted = aborted
    if (held.length) return submitHeld(ctx)
    const context = await reportEnd("settled", turn)
    if (context) pi.sendMessage(note(context), { triggerTurn: true })
    else turn = undefined
    submitHeld(ctx)
    awaitMessage(ctx)
  })

  pi.on("session_before_compact", () => void report("compaction_started"))
  pi.on("session_compact", () => void report("compaction_ended"))
  pi.on("session_compact_failed", () => void report("compaction_ended"))

  // The dialogs of other extensions, such as one that asks before a command.
  pi.on("ui_prompt_start", () => void report("dialog_opened"))
  pi.on("ui_prompt_end", () => void report("dialog_closed"))
}

const note = (content) => ({ customType: TYPE, content, display: true })

// The end of a turn lists its prompts again, in case a report was lost. One line shows whether each is a fleet message.
const excerpt = (prompt) => ({ text: prompt.match(/^[ \t]*\[?fleettrio[ :].{0,80}/m)?.[0] ?? prompt.slice(0, 80) })

const text = (message, limit = MAX_CHARS) => {
  const content = message?.content ?? []
  const parts = typeof content === "string" ? [content] : content.flatMap((part) => part.text ?? [])
  return parts.join("\n").slice(0, limit)
}

// Run the hook. `done` never rejects.
const run = (words, input, timeout) => {
  const child = spawn(HOOK[0], [...HOOK.slice(1), ...words], { timeout, killSignal: "SIGKILL" })
  const output = { stdout: "", stderr: "" }
  for (const name in output) child[name]?.setEncoding("utf8").on("data", (chunk) => (output[name] += chunk))
  child.stdin?.on("error", () => {}).end(JSON.stringify(input))
  const exited = new Promise((resolve) => child.on("error", () => resolve()).on("close", resolve))
  return { child, done: exited.then((code) => ({ code, ...output })) }
}
