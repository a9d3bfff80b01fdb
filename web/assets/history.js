// The recent roles of each member, and its lag since this page was opened.
const HISTORY_MS = 15 * 60 * 1000, SAMPLE_MS = 5000, GAP_MS = 30000, WIDTH = 600, HEIGHT = 40, BAR = 6;
const PAST_EVENTS_MAX = 100, DEFAULT_TTL_S = 30;
let samples = [];
const isUp = (state) => ["running", "streaming", "in archive recovery"].includes(state);
// The state of the cluster before each type of event.
const UNDO = {
  "leader.elected": (past, d) => { past.leader = d.leaderless_ms ? null : d.former; },
  "leader.lost": (past, d) => { past.leader = d.leader; },
  "member.joined": (past, d) => past.up.set(d.member, false),
  "member.lost": (past, d) => past.up.set(d.member, true),
  "member.state": (past, d) => past.up.set(d.member, isUp(d.from)),
};
// The roles according to the DCS, back to the start of this member's agent. Oldest first.
function recordedRoles(members, events, openedAt) {
  const past = {leader: members.find(isLeader)?.name, up: new Map(members.map(({name, state}) => [name, isUp(state) || state === "unreachable"]))};
  const periods = [];
  let until = openedAt;
  const prepend = (time) => {
    const at = Math.min(until, Math.max(time, openedAt - HISTORY_MS));
    const roles = [...past.up].map(([name, up]) => [name, {role: !up ? "down" : name === past.leader ? "leads" : "follows", lag: null}]);
    if (at < until) periods.unshift({at, until, members: Object.fromEntries(roles)});
    until = at;
  };
  for (const {type, at, data} of [...events].reverse()) {
    prepend(at);
    if (!UNDO[type] || data.at_start) return periods;
    UNDO[type](past, data);
  }
  if (events.length < PAST_EVENTS_MAX) prepend(0);
  return periods;
}
// The key of a member that has failed shows it as running for up to ttl. Returns the periods in
// which the member was down nevertheless, or may have been.
function outages({name, state}, events, openedAt, ttlMs) {
  const found = [];
  let downAt = null;
  const noticed = (at) => { if (downAt === null) found.push({role: "unknown", from: at - ttlMs, until: at}); };
  for (const {type, at, data} of events.filter(({data}) => (data.member ?? data.leader) === name)) {
    const hasFailed = type === "leader.lost" && !data.asked_for;
    if (type === "member.lost" || (hasFailed && data.cause === "lease_expired")) noticed(at);
    if (hasFailed || type === "member.lost" || (type === "member.state" && !isUp(data.to))) {
      downAt ??= at;
    } else if (type !== "leader.lost" && downAt !== null) {
      found.push({role: "down", from: downAt, until: at});
      downAt = null;
    }
  }
  if (state === "unreachable") noticed(openedAt);
  if (downAt !== null && !isUp(state)) found.push({role: "down", from: downAt, until: openedAt});
  return found;
}
// Splits a period where the outage begins and ends.
function withOutage(period, name, {role, from, until}) {
  if (period.members[name].role === "down") return [period];
  const cuts = [period.at, ...[from, until].filter((at) => period.at < at && at < period.until), period.until];
  return cuts.slice(1).map((end, n) => ({at: cuts[n], until: end,
    members: from <= cuts[n] && end <= until ? {...period.members, [name]: {role, lag: null}} : period.members}));
}
async function loadPast(members, openedAt) {
  const [reply, config] = await Promise.all([
    get(`/events?limit=${PAST_EVENTS_MAX}&type=agent.started,${Object.keys(UNDO)}`), get("/config").catch(() => ({}))]);
  const events = (reply.events || []).map(({type, time, data}) => ({type: type.replace("pgherd.", ""), at: Date.parse(time), data}));
  const ttlMs = 1000 * (Number(config.ttl) || DEFAULT_TTL_S);
  let periods = recordedRoles(members, events, openedAt);
  for (const member of members) {
    for (const outage of outages(member, events, openedAt, ttlMs)) periods = periods.flatMap((period) => withOutage(period, member.name, outage));
  }
  samples.unshift(...periods);
}
function remember(members) {
  const now = Date.now();
  const sample = {at: now, until: now + GAP_MS, members: Object.fromEntries(members.map((member) => [member.name, {
    role: !isUp(member.state) ? "down" : isLeader(member) ? "leads" : "follows",
    lag: typeof member.lag === "number" && member.reachable !== false ? member.lag : null}]))};
  const roles = (of) => Object.entries(of.members).map(([name, member]) => name + member.role).join();
  const last = samples.at(-1);
  if (last && now - last.at < SAMPLE_MS && roles(last) === roles(sample)) return;
  samples.push(sample);
  samples = samples.filter((sample) => now - sample.until < HISTORY_MS);
  renderHistory();
  // `refreshSummary` reports a lost connection.
  if (!last) loadPast(members, now).then(renderHistory, () => {});
}
function shape(name, attributes) {
  const made = document.createElementNS($("shapes").namespaceURI, name);
  for (const [key, value] of Object.entries(attributes)) made.setAttribute(key, value);
  return made;
}
function renderHistory() {
  const names = summary.members.map((member) => member.name);
  const begun = Math.max(samples[0].at, Date.now() - HISTORY_MS), span = Math.max(Date.now() - begun, 1000);
  const x = (at) => (Math.max(at - begun, 0) / span * WIDTH).toFixed(1);
  setText("history-start", new Date(begun).toLocaleTimeString());
  const most = Math.max(1024, ...samples.flatMap((sample) => Object.values(sample.members).map((member) => member.lag || 0)));
  $("lines").replaceChildren(...names.map((name) => {
    const picture = shape("svg", {viewBox: `0 0 ${WIDTH} ${HEIGHT}`, preserveAspectRatio: "none", role: "img"});
    const points = [];
    let highest = 0;
    samples.forEach((sample, n) => {
      // A member that cannot read the DCS reports no members at all.
      const member = sample.members[name] || {role: Object.keys(sample.members).length ? "down" : "unknown", lag: null};
      const next = samples[n + 1] ? samples[n + 1].at : Date.now();
      const until = Math.min(next, sample.until);
      picture.append(shape("rect", {class: member.role, x: x(sample.at), y: HEIGHT - BAR, height: BAR,
        width: Math.max(x(until) - x(sample.at), 0)}));
      if (member.lag === null) return;
      highest = Math.max(highest, member.lag);
      points.push(x(sample.at) + "," + ((HEIGHT - BAR - 2) * (1 - member.lag / most) + 1).toFixed(1));
    });
    picture.append(shape("polyline", {points: points.join(" ")}));
    const text = points.length ? "lag up to " + bytes(highest) : "no lag";
    picture.setAttribute("aria-label", name + ": " + text);
    const line = element("li");
    line.dataset.member = name;
    line.append(element("span", name), picture, element("span", points.length ? text : "", "small dim"));
    return line;
  }));
}
