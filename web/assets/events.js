// The event log.
const EVENTS_SHOWN = 300;
let events = [];

// Each type of event as a sentence. The fields are described in docs/reference/events.md.
const listed = (names) => (names || []).join(", ");
const ofMember = (name) => name || "any member";
function syncSentence({mode, from, to}) {
  if (!to) return "Synchronous replication was turned off";
  if (typeof to === "string") return `The sync key in ${DCS} is invalid`;
  const [before, now] = [(from && from.standbys) || [], to.standbys || []];
  const kind = mode === "quorum" ? "quorum standby" : "synchronous standby";
  const added = now.filter((name) => !before.includes(name)), removed = before.filter((name) => !now.includes(name));
  const became = added.length > 1 ? `${listed(added)} became ${kind}s`
    : `${listed(added)} became ${now.length === 1 ? "the" : "a"} ${kind}`;
  const left = removed.length > 1 ? `${listed(removed)} are no longer ${kind}s` : `${listed(removed)} is no longer a ${kind}`;
  const sentences = [added.length && became, removed.length && left].filter(Boolean);
  return sentences.join("; ") || `Synchronous replication: leader ${to.leader}, quorum ${to.quorum} of ${listed(now) || "no standbys"}`;
}
const SENTENCES = {
  "leader.lost": (d) => d.asked_for ? `${d.leader} released the leader lock on request` : `${d.leader} is no longer the leader`,
  "leader.elected": (d) => `${d.leader} became the leader`
    + (d.former && d.former !== d.leader ? ` after ${d.former}` : "")
    + (d.leaderless_ms ? `; the cluster had no leader for ${seconds(d.leaderless_ms)}` : ""),
  "failover.completed": (d) => d.text,
  "leader.suspected": (d, me) => d.leader ? `${me} cannot reach the leader ${d.leader}` : `${me} no longer suspects the leader`,
  "leader.pledged": (d, me) => d.leader ? `${me} suspended replication from ${d.leader} so that another member can take over`
    : `${me} may resume replication from the leader`,
  "race.step": (d) => `No leader: ${d.reason.text}`,
  "switchover.requested": (d) => `${d.from ? `Switchover from ${d.from}` : "Failover"} to ${ofMember(d.to)} requested`
    + (d.at ? ` for ${d.at}` : ""),
  "switchover.over": (d) => `The request for a ${d.from ? "switchover" : "failover"} to ${ofMember(d.to)} is closed`,
  "member.joined": (d) => `${d.member} joined the cluster`,
  "member.lost": (d) => `${d.member} left the cluster`,
  "member.state": (d) => `${d.member} changed from ${d.from} to ${d.to}`,
  "member.address_shared": (d) => `${listed(d.members)} have the same address, ${d.address}: correct connect_address`,
  "sync.changed": syncSentence,
  "sync.waived": (d, me) => `Commits on ${me} continue without a synchronous standby, despite strict mode`,
  "config.changed": (d) => d.usable ? `The dynamic configuration changed: ${listed(d.keys)}`
    : `The dynamic configuration in ${DCS} is not valid; the last valid one stays in use`,
  "config.recorded": (d) => `${d.author} wrote version ${d.version} of the dynamic configuration`,
  "maintenance.changed": (d) => `Maintenance mode was turned ${d.on ? "on" : "off"}`,
  "failsafe.changed": (d) => d.on ? `Failsafe mode keeps the primary running without ${DCS}` : "Failsafe mode is no longer needed",
  "agent.started": (d) => `pgherd ${d.version} started`,
  "agent.stopping": () => "pgherd is stopping",
  "role.changed": (d, me) => `${me} changed from ${d.from} to ${d.to}`,
  "fence.fired": (d) => `pgherd fenced PostgreSQL: ${d.reason.text}`,
  "address.added": (d, me) => `${me} added the virtual IP address ${d.address}`,
  "address.removed": (d, me) => `${me} removed the virtual IP address ${d.address}`,
  "condition.raised": (d) => `${d.member}: ${d.cause}`,
  "condition.cleared": (d) => `${d.member}: the condition ${d.id} has been cleared`,
  "disk.write_stuck": (d, me) => d.text ? `${me}: ${d.text}` : `Writes on ${me} are no longer stuck`,
  "disk.trouble": (d, me) => d.text ? `${me}: ${d.text}` : `The disk of ${me} is healthy again`,
  "network.slow": (d, me) => d.text ? `${me}: ${d.text}` : `The network of ${me} is no longer reported as slow`,
  "watchdog.changed": (d) => d.on ? "The watchdog is usable" : "The watchdog is required but cannot be used",
  "request": (d) => `${d.user ? `${d.user} from ` : ""}${d.from} requested: ${d.operation}` + (d.refusal ? `. Refused: ${d.refusal}` : ""),
  "request.accepted": (d) => `${d.from} requested: ${d.operation}, in the background`,
  "request.ended": (d) => `${d.operation}: ${d.text || d.state}`,
  "certificate.refused": (d) => `Other clients reject the certificate in ${d.setting}: ${d.why}`,
  "invariant.breached": () => "pgherd replaced an unsafe decision with a safe one. Please report this as a bug",
  "events.lost": (d) => `Events lost because the disk was too slow: ${d.lost}`,
  "events.missed": (d) => `Events missed: ${d.missed}`,
  "postgresql.state": (d) => `PostgreSQL changed from ${d.from} to ${d.to}`,
  "postgresql.restarted": () => "PostgreSQL restarted",
  "postgresql.login": (d) => d.refused ? `PostgreSQL rejects pgherd's connections: ${d.refused}` : "PostgreSQL accepts pgherd's connections again",
  "pgbouncer.paused": (d) => `PgBouncer clients are paused` + (d.failed.length ? `, but not those of ${listed(d.failed)}` : ""),
  "pgbouncer.resumed": (d) => `PgBouncer clients resumed after ${seconds(d.waited_ms)}`,
  "replication.stream": (d) => d.error ? `This standby is not receiving WAL: ${d.error}` : "This standby is receiving WAL again",
  "operation.started": (d) => `Operation started: ${d.operation}`,
  "operation.progress": progressText,
  "operation.ended": (d) => `Operation ended: ${d.operation}` + (d.took_ms ? `, after ${seconds(d.took_ms)}` : ""),
  "operation.failed": (d) => `Operation failed: ${d.operation}: ${d.why}`,
  "restart.pending": (d) => `PostgreSQL needs a restart for ${listed(d.settings)}`,
  "restart.scheduled": (d) => d.at ? `A restart of PostgreSQL is scheduled for ${d.at}` : "No restart is scheduled",
  "member.change": (d) => `Member change (${d.action} ${d.member}): ${d.error ?? d.phase}`,
  "rotation.phase": (d) => `Rotation of the secrets (${d.phase}): ${d.error ?? d.result}`,
  "restart.rolling.step": (d) => `Rolling restart: step ${d.step} of ${d.steps}, restarting ${d.member}`,
  "restart.rolling.ended": (d) => d.result === "done" ? "The rolling restart is complete"
    : d.error ? `The rolling restart has stopped at ${d.error}` : "The rolling restart was aborted",
  "upgrade.phase": (d) => [`${d.check ? "Check of the major" : "Major"} upgrade to PostgreSQL ${d.to}: ${d.phase}`, ...d.errors].join("; "),
  "backup.started": (d) => `Backup started (${d.kind})`,
  "backup.ended": (d) => d.error ? `Backup failed: ${d.error}` : `Backup completed (${d.kind})`,
  "backup.problem": (d) => d.text ? `Backups: ${d.text}` : `Backups: ${d.id} is resolved`,
  "restore.phase": (d) => [`${d.check ? "Check of a restore" : "Restore"}: ${d.phase}`, ...d.errors].join("; "),
  "upgrade.member": (d) => [`Major upgrade of ${d.member}: ${d.stage}`, ...d.errors].join("; "),
  "slots.changed": (d) => [d.added.length && `Replication slots created: ${listed(d.added)}`,
    d.removed.length && `Replication slots removed: ${listed(d.removed)}`].filter(Boolean).join("; "),
  "slot.noted": (d) => `Replication slot ${d.slot}: ${d.text}`,
  "slot.note_over": (d) => `Replication slot ${d.slot}: the note "${d.note}" no longer applies`,
  "slot.safe": (d) => `Logical slot ${d.slot} is safe to use after a failover`,
  "dcs.lost": () => `${DCS} is unreachable`,
  "dcs.back": (d) => `${DCS} is reachable again` + (d.lost_ms ? ` after ${seconds(d.lost_ms)}` : ""),
  "dcs.went_back": (d) => `${DCS} was restored or replaced: its revision went from ${d.from} to ${d.to}`,
  "dcs.leader": (d) => d.here ? `The ${DCS} leader runs on the primary's host` : `The ${DCS} leader does not run on the primary's host`,
  "dcs.leader.moved": (d) => `${DCS}'s leadership was moved to ${d.to}`,
  "dcs.trouble": (d) => d.troubles.length ? `${DCS} has a problem: ${d.troubles.join("; ")}` : `${DCS} no longer reports problems`,
};
function sentence(event) {
  const type = event.type.replace("pgherd.", "");
  // members of other versions may have other types and fields
  try { return SENTENCES[type](event.data || {}, event.source.split("/").pop()); } catch { return type; }
}
function eventLine(event) {
  const line = element("li");
  const fields = Object.entries(event.data || {}).filter(([, value]) => value !== null && value !== "")
    .map(([key, value]) => key + "=" + (typeof value === "string" ? value : JSON.stringify(value)));
  const heading = element("summary");
  heading.append(timeElement(event.time), sentence(event));
  const details = element("details");
  details.append(heading, element("code", [event.type.replace("pgherd.", ""), ...fields].join(" "), "small"));
  line.append(details);
  line.dataset.type = event.type;
  return line;
}
function wanted(event) {
  const kinds = $("kinds").value.split(" ").filter(Boolean);
  const kind = event.type.replace("pgherd.", "").split(".")[0];
  return !kinds.length || kinds.includes(kind);
}
function renderEvents() {
  $("log").replaceChildren(...events.filter(wanted).slice(-EVENTS_SHOWN).reverse().map(eventLine));
}
function addEvent(event) {
  events.push(event);
  if (events.length > EVENTS_SHOWN) events.shift();
  if (wanted(event)) {
    $("log").prepend(eventLine(event));
    while ($("log").children.length > EVENTS_SHOWN) $("log").lastChild.remove();
  }
}
