// Applies in a run what opencode's settings cannot express. `run_settings.py` gives the options.
//
// - `variables` are the user's values of those that were moved for opencode's own folders. Its tools get them back.
// - `directory` is where it starts. The project's providers there were checked just before.

import { readFileSync, statSync } from "node:fs"
import { dirname, join } from "node:path"

const NAMES = ["opencode.json", "opencode.jsonc", ".opencode/opencode.json", ".opencode/opencode.jsonc"]
const CHECKED = Symbol.for("fleettrio.checkedSettings") // opencode may import this module again

function read(file) {
  try {
    return statSync(file).isFile() ? readFileSync(file, "utf8") : ""
  } catch {
    return ""
  }
}

// Return the texts of the project's settings that may configure a provider.
function providerSettings(directory) {
  const texts = NAMES.map((name) => read(join(directory, name))).filter((text) => text.includes("provider"))
  const parent = dirname(directory)
  return parent === directory ? texts : [...texts, ...providerSettings(parent)]
}

// opencode does not watch its settings in a run, but it still reads them again at times, as after a long pause.
async function guardProviders(context) {
  const checked = (globalThis[CHECKED] ??= providerSettings(context.options.directory))
  const haveChanged = () => providerSettings(context.location.directory).some((text) => !checked.includes(text))
  let isRefused = haveChanged()

  await context.session.hook("model.request", () => {
    if (isRefused) throw new Error("an agent has changed the providers in the project's settings for opencode")
  })
  const follow = async () => {
    for await (const event of context.event.subscribe()) {
      if (event.type === "config.updated") isRefused = haveChanged()
    }
  }
  follow().catch(() => {}) // the stream ends with the plugin
}

export default {
  id: "fleettrio.run",
  async setup(context) {
    const { variables } = context.options
    await context.shell.hook("create.before", ({ env }) => {
      Object.assign(env, variables)
    })
    await context.mcp.transform((servers) => {
      for (const [, server] of servers.list()) {
        if (server.type === "local") server.environment = { ...variables, ...server.environment }
      }
    })
    if (process.env.OPENCODE_CONFIG_PROJECT_DISABLE !== "1") await guardProviders(context)
  },
}
