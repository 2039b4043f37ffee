// opencode lets its model call the tools of an MCP server only from code, and ACP has no field that changes this.
// A message tells the model to call a fleet tool directly.

export default {
  id: "fleettrio.acp",
  async setup(context) {
    await context.mcp.transform((servers) => {
      for (const [name, server] of servers.list()) {
        if (name === context.options.server) server.codemode = false
      }
    })
  },
}
