// A fake opencode server: load a plugin, feed it one JSON line of stdin at a time, and print what the plugin added.
// A line is `{prompt, sessionID, messageID}`, which runs the prompt hook, or an event `{type, data}`.
// Usage: node opencode_host.mjs PLUGIN
import { randomUUID } from "node:crypto"
import { EventEmitter, on } from "node:events"
import { createInterface } from "node:readline"
import { setImmediate } from "node:timers/promises"
import { pathToFileURL } from "node:url"

const bus = new EventEmitter()
const hooks = {}
let added = []
const opencode = {
  event: {
    async *subscribe({ signal }) {
      for await (const [event] of on(bus, "event", { signal })) yield event
    },
  },
  permission: {
    reply: async ({ sessionID, requestID, decision }) =>
      bus.emit("event", { type: "permission.replied", data: { sessionID, requestID, reply: decision } }),
  },
  session: {
    get: async ({ sessionID }) => ({ id: sessionID, parentID: sessionID === "child" ? "parent" : undefined }),
    hook: async (name, hook) => (hooks[name] = hook),
    prompt: async ({ sessionID, text }) => {
      const inboxID = `msg_${randomUUID()}`
      await hooks.prompt({ sessionID, messageID: inboxID, prompt: { text }, delivery: "steer" })
      bus.emit("event", { type: "session.inbox.delivered", data: { sessionID, inboxID } })
    },
    synthetic: async ({ text }) => added.push(text),
  },
  rpc: { register: async () => ({}) },
}

const { default: plugin } = await import(pathToFileURL(process.argv[2]).href)
const unload = await plugin.setup(opencode)
await unload() // opencode loads a plugin again when its settings change
await plugin.setup(opencode)

console.log(JSON.stringify({ ready: true }))
for await (const line of createInterface({ input: process.stdin })) {
  const { prompt, ...rest } = JSON.parse(line)
  added = []
  if (prompt === undefined) bus.emit("event", rest)
  else await hooks.prompt({ ...rest, prompt: { text: prompt }, delivery: "steer" })
  await setImmediate()
  await globalThis[Symbol.for("fleettrio.sessions")].queue
  console.log(JSON.stringify({ added }))
}
