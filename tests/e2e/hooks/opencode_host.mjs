// A fake opencode: load a plugin, feed it one JSON event per line of stdin, and print the resulting prompt parts.
// Usage: node opencode_host.mjs PLUGIN SERVER_URL
import { createInterface } from "node:readline"
import { pathToFileURL } from "node:url"

const sessions = { child: { parentID: "parent" } }
const history = []
let prompts = 0
// `answer` in an input line is the info of an assistant message to store first, as opencode does before it goes idle.
const store = (answer) =>
  history.push({
    info: { role: "assistant", parentID: `msg_${prompts}`, time: { completed: 1 }, ...answer },
    parts: [{ type: "tool" }, { type: "text", text: "all is well" }],
  })
const client = {
  postSessionIdPermissionsPermissionId: async ({ path, body }) => {
    const properties = { sessionID: path.id, requestID: path.permissionID, reply: body.response }
    for (const hooks of plugins) hooks.event({ event: { type: "permission.replied", properties } })
  },
  session: {
    get: async ({ path }) => ({ data: { id: path.id, ...sessions[path.id] } }),
    messages: async () => ({ data: history }),
  },
}

const load = async () => {
  const found = await import(pathToFileURL(process.argv[2]).href)
  const input = { client, serverUrl: new URL(process.argv[3]), directory: process.cwd() }
  const factories = [...new Set(Object.values(found))]
  return Promise.all(factories.map((plugin) => plugin(input)))
}

// opencode's terminal UI initialises plugins twice.
const plugins = [...(await load()), ...(await load())]
console.log(JSON.stringify({ ready: true }))
for await (const line of createInterface({ input: process.stdin })) {
  const { prompt, session, answer, ...event } = JSON.parse(line)
  if (answer) store(answer)
  if (prompt !== undefined) prompts += 1
  const output = { message: { id: `msg_${prompts}`, role: "user" }, parts: [{ id: "prt_1", type: "text", text: prompt ?? "" }] }
  for (const hooks of plugins) {
    if (prompt === undefined) await hooks.event?.({ event })
    else await hooks["chat.message"]?.({ sessionID: session }, output)
  }
  if (prompt !== undefined) history.push({ info: output.message, parts: output.parts })
  console.log(JSON.stringify({ parts: prompt === undefined ? [] : output.parts.sort((a, b) => (a.id < b.id ? -1 : 1)) }))
}
