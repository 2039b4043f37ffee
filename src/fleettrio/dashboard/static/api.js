// Requests to the dashboard's server, and its event stream.

const RETRY_MS = 1000;
const SILENCE_MS = 30_000;
const UNREACHABLE = {
  reason: "dashboard-unreachable",
  message: "the dashboard's server is not responding",
  hint: "check that `fleettrio dashboard` is still running",
};
const INCOMPLETE = {
  reason: "download-incomplete",
  message: "the download broke off, so nothing was saved",
  hint: "try again, or save the file with `fleettrio files`",
};

let token = "";

/** Move a token from the URL to storage, which only this origin can read. Storage may be disabled. */
export function takeToken() {
  const given = /^#token=([\w-]+)$/.exec(location.hash)?.[1];
  if (given) history.replaceState(null, "", "#/");
  token = given ?? token;
  try {
    if (given) localStorage.setItem("token", given);
    token = localStorage.getItem("token") ?? token;
  } catch {
    // The token then lasts until the page is reloaded.
  }
}

async function fetchOk(path, options = {}) {
  const response = await fetch(`api/${path}`, { ...options, headers: { Authorization: `Bearer ${token}` } });
  if (!response.ok) throw await response.json();
  return response;
}

const asProblem = (error) => (error?.reason ? error : UNREACHABLE);

async function json(path, options) {
  try {
    return await (await fetchOk(path, options)).json();
  } catch (error) {
    throw asProblem(error);
  }
}

/** These functions reject with `{reason, message, hint}`. */
export const get = (name, target, more = {}) => json(`${name}?${new URLSearchParams({ target, ...more })}`);
export const post = (name, action) => json(name, { method: "POST", body: JSON.stringify(action) });

export const upload = (file, total) => json(`upload?total=${total}`, { method: "POST", body: file }).catch(async (problem) => {
  const isReadable = await file.slice(0, 1).arrayBuffer().then(() => true, () => false);
  throw isReadable ? problem : { reason: "file-changed", message: `${file.name} has changed or cannot be read`, hint: "remove it, and attach it again" };
});

export async function getBlob(name, query) {
  const response = await fetchOk(`${name}?${new URLSearchParams(query)}`).catch((error) => Promise.reject(asProblem(error)));
  return response.blob().catch(() => Promise.reject(INCOMPLETE));
}

/**
 * Pass each server-sent event to `onUpdate`, and reconnect after a failure. Return a function that stops this.
 * `EventSource` is not used, because it cannot send the token in a header.
 */
export function follow(query, onUpdate) {
  let attempt, timer, isStopped = false;
  const schedule = (action, ms) => {
    clearTimeout(timer);
    timer = setTimeout(action, ms);
  };

  async function connect() {
    attempt = new AbortController();
    const watch = () => schedule(() => attempt.abort(), SILENCE_MS);
    let problem = UNREACHABLE;
    try {
      watch();
      const response = await fetchOk(`events?${new URLSearchParams(query)}`, { signal: attempt.signal });
      const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
      for (let rest = "", chunk; !(chunk = await reader.read()).done && !isStopped; ) {
        watch();
        const events = (rest + chunk.value).split("\n\n");
        rest = events.pop();
        for (const event of events) onUpdate({ ...JSON.parse(event.slice("data: ".length)), stream_error: null });
      }
    } catch (error) {
      problem = asProblem(error);
    }
    attempt.abort();
    if (isStopped) return;
    onUpdate({ stream_error: problem });
    takeToken(); // another tab may have been opened with a new link
    schedule(connect, RETRY_MS);
  }

  connect();
  return () => {
    isStopped = true;
    clearTimeout(timer);
    attempt.abort();
  };
}
