// The part of the fleettrio plugin that runs in opencode's terminal. It fills in the form of a question with the answer
// that `index.js` has got from the fleet, because a server's plugin cannot do that.

const ID = "fleettrio"

const setup = (opencode) =>
  // Another terminal of the server, or the user, may have answered first.
  opencode.data.on("rpc.fleettrio.answered", ({ data }) => opencode.client.session.form.reply(data).catch(() => {}))

export default { id: ID, setup }
