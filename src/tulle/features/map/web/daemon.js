// Requests to the daemon. Each has a timeout, and fails with a message that says what to do.

const PATIENCE = 8; // seconds until the page is out of date; the daemon responds within LONG_POLL_TIMEOUT of feed.py
const DATA_TIMEOUT = 30, TRACE_TIMEOUT = 60, RETRY_DELAY = 2; // seconds

const NO_RESPONSE = "the host does not respond; check your connection to it, and run `tulle status` there";
const NO_CONNECTION = /^\/[\w-]{22}\/map$/.test(location.pathname) // the secret link of bridge.py
  ? "`tulle map` or its SSH tunnel has ended; run `tulle map` again, and open the new link"
  : "cannot connect to the daemon; run `tulle status` on its host";

async function get(url, timeout) {
  let response, body;
  try {
    response = await fetch(url, { signal: AbortSignal.timeout(timeout * 1000) });
    body = await response.text();
  } catch (error) {
    throw new Error(error instanceof TypeError ? NO_CONNECTION : NO_RESPONSE);
  }
  if (response.ok) return JSON.parse(body);
  const isFromTulle = response.headers.get("Content-Type")?.startsWith("text/plain"); // not a proxy's error page
  throw new Error(isFromTulle ? body.trim() : NO_CONNECTION);
}

export const requestTrace = (query) => get(`trace?${new URLSearchParams(query)}`, TRACE_TIMEOUT);

const pause = (seconds) => new Promise((resolve) => setTimeout(resolve, seconds * 1000));

const untilVisible = () => new Promise((resolve) => {
  if (document.hidden) document.addEventListener("visibilitychange", resolve, { once: true });
  else resolve();
});

// Long-poll the daemon while the page is visible. After each change, `onSections` gets all sections, the named parts
// of the map's data. `onOutage` gets the reason why they may be out of date, or "" after a response.
export async function followDaemon(onSections, onOutage) {
  let version = "", sections = {};
  for (;;) {
    await untilVisible();
    const overdue = setTimeout(() => onOutage(NO_RESPONSE), PATIENCE * 1000);
    try {
      const changes = await get(`map/data?version=${version}`, DATA_TIMEOUT).finally(() => clearTimeout(overdue));
      sections = { ...(changes.complete ? {} : sections), ...changes.sections };
      onOutage(""); // before the first rendering: an outage that precedes all responses has no start time to show
      if (Object.keys(changes.sections).length) onSections(sections);
      version = changes.version;
    } catch (error) {
      version = ""; // so that the daemon's first response does not wait for a change
      onOutage(error.message);
      await pause(RETRY_DELAY);
    }
  }
}
