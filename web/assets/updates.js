// Keeps the page current. The summary is polled, because a host that loses power causes no event
// until its lease expires. Everything else follows the event stream.
const POLL_MS = 1000, HIDDEN_POLL_MS = 10000, DECISION_POLL_MS = 5000, SETTLE_MS = 150, RETRY_MS = 1000;
let lastUpdate = null, lastId = null, seenAt = 0, stream = null, waiting = null;

// Runs `task` at most once at a time. A call during a run causes one more run.
function serialized(task) {
  let running = false, again = false;
  return async () => {
    again = true;
    if (running) return;
    running = true;
    try { while (again) { again = false; await task(); } } finally { running = false; }
  };
}
const refreshSummary = serialized(async () => {
  let reply;
  try { reply = await get("/summary"); } catch (error) {
    reply = {error: error instanceof TypeError ? "the connection failed" : error instanceof SyntaxError ? "invalid response"
      : `no response within ${TIMEOUT_MS / 1000} s`};
    // The stream of a host that has lost power stays open.
    if (stream) stream.abort();
  }
  if (!reply.health) return renderLost(reply.error || "invalid response", lastUpdate);
  [summary, lastUpdate] = [reply, new Date()];
  renderOverview();
  renderTopology();
  renderSlots();
  refreshBackups();
  remember(summary.members);
  addSummaryIncidents();
  renderIncidents();
});
const refreshDecision = serialized(async () => {
  // `refreshSummary` reports a lost connection.
  const explanation = await get("/explain" + ($("what-if").checked ? "?if=leader-lost" : "")).catch(() => ({}));
  renderDecision(explanation);
  renderFencingVote(explanation);
});
function soon() {
  waiting ||= setTimeout(() => { waiting = null; refreshSummary(); refreshDecision(); }, SETTLE_MS);
}
function received(event) {
  if (event.id && event.type !== "pgherd.events.missed") lastId = event.id;
  addEvent(event);
  addEventIncident(event);
  renderIncidents();
  soon();
}
function connected(yes) {
  setText("link", yes ? "live" : "disconnected, retrying");
  $("link").className = "badge " + (yes ? "good" : "bad");
}
// Server-sent events, parsed manually because EventSource needs the name of every type.
async function follow() {
  for (;;) {
    const stop = stream = new AbortController();
    const watch = setInterval(() => { if (Date.now() - seenAt > 40000) stop.abort(); }, 5000);
    try {
      if (lastId === null) {
        const before = await get("/events?limit=100");
        const past = await get("/events?limit=100&type=" + Object.keys(INCIDENT_LEVELS).join());
        past.events.forEach(addEventIncident);
        renderIncidents();
        events = before.events;
        lastId = before.last || "0.0";
        renderEvents();
      }
      seenAt = Date.now();
      const response = await fetch("/events", {headers: {Accept: "text/event-stream", "Last-Event-ID": lastId},
        credentials: "omit", cache: "no-store", signal: stop.signal});
      if (!response.ok) throw new Error("status " + response.status);
      connected(true);
      soon();
      const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
      let text = "";
      for (;;) {
        const {value, done} = await reader.read();
        if (done) break;
        seenAt = Date.now();
        text += value;
        for (let end; (end = text.indexOf("\n\n")) >= 0; text = text.slice(end + 2)) {
          const data = text.slice(0, end).split("\n").find((line) => line.startsWith("data: "));
          if (data) received(JSON.parse(data.slice(6)));
        }
      }
    } catch { /* shown below */ }
    clearInterval(watch);
    connected(false);
    await new Promise((go) => setTimeout(go, RETRY_MS));
  }
}

$("kinds").addEventListener("change", renderEvents);
$("what-if").addEventListener("change", refreshDecision);
setInterval(() => { if (!document.hidden) refreshSummary(); }, POLL_MS);
setInterval(() => { if (document.hidden) refreshSummary(); }, HIDDEN_POLL_MS);
setInterval(() => { if (!document.hidden) refreshDecision(); }, DECISION_POLL_MS);
document.addEventListener("visibilitychange", soon);
refreshSummary();
follow();
