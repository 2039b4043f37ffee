// Applies what `run_settings.py` has decided and opencode's settings cannot express.
//
// - `variables` are the user's values of those that were moved for opencode's own folders. Its tools get them back.
// - `providers` replace those that an agent has changed in the project's settings. Null removes one.

export default async (_input, { variables, providers }) => ({
  config: async (config) => {
    for (const [name, settings] of Object.entries(providers)) {
      config.provider ??= {}
      if (settings) config.provider[name] = settings
      else delete config.provider[name]
    }
    for (const server of Object.values(config.mcp ?? {})) {
      if (server.type === "local") server.environment = { ...variables, ...server.environment }
    }
  },
  "shell.env": async (_call, { env }) => {
    Object.assign(env, variables)
  },
})
