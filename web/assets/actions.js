// The buttons and their confirmation dialog.
const MEMBER_CHANGE_TIMEOUT_MS = 10 * 60 * 1000;
let action = null;
// Loopback addresses and proxies that terminate TLS are secure contexts.
if (document.body.dataset.https === "true" && !isSecureContext) {
  $("https-link").href = "https:" + "//" + location.hostname + ":" + (location.port || 80) + location.pathname;
  $("unencrypted").hidden = false;
  $("buttons").hidden = true;
}
function open(next) {
  action = next;
  setText("ask-title", next.title);
  setText("ask-text", next.text);
  $("candidate-row").hidden = !next.candidates;
  if (next.candidates) {
    setText("candidate-label", next.label || "To");
    $("candidate").replaceChildren(...next.candidates.map((name) => {
      const option = element("option", name || "the best candidate");
      option.value = name;
      return option;
    }));
  }
  $("force-row").hidden = !next.force;
  $("force").checked = false;
  setText("force-label", next.force || "");
  $("confirm").textContent = next.confirm;
  $("password").value = "";
  $("ask").showModal();
}
function credentials() {
  const [user, password] = [$("user").value, $("password").value];
  if (!user && !password) return {};
  const raw = new TextEncoder().encode(user + ":" + password);
  return {Authorization: "Basic " + btoa(Array.from(raw, (byte) => String.fromCharCode(byte)).join(""))};
}
function showOutcome(text, bad) {
  $("outcome").className = "banner" + (bad ? " bad" : "");
  show("outcome", true, text);
}
async function perform(next, headers) {
  const doing = next.title.replace("?", "");
  showOutcome(doing + " …");
  try {
    const response = await fetch(next.path, {method: next.method, credentials: "omit", cache: "no-store",
      headers: {...headers, Accept: "application/json", "Content-Type": "application/json", Prefer: "respond-async"},
      body: JSON.stringify(next.body())});
    const reply = await response.json().catch(() => ({}));
    if (!response.ok) return showOutcome(doing + ": " + (reply.error || "status " + response.status), true);
    if (next.watch) return next.watch(doing, reply);
    if (response.status === 202 && reply.href) return watchOperation(doing, reply.href);
    showOutcome(doing + ": " + (reply.message || "done"));
  } catch (error) {
    showOutcome(doing + ": no response (" + error.message + "); see the events below", true);
  }
  soon();
}
async function watchOperation(doing, href) {
  for (;;) {
    await new Promise((go) => setTimeout(go, 500));
    let reply;
    try { reply = await get(href); } catch { continue; }
    if (reply.error) return showOutcome(doing + ": " + reply.error, true);
    const progress = reply.progress ? " " + progressText(reply.progress) : "";
    if (reply.state !== "running") return showOutcome(doing + ": " + (reply.text || reply.state), reply.state !== "done");
    showOutcome(doing + " …" + progress);
  }
}
async function watchMemberChange(doing, {id}) {
  for (const until = Date.now() + MEMBER_CHANGE_TIMEOUT_MS; Date.now() < until;) {
    await new Promise((go) => setTimeout(go, 500));
    const change = await get("/member-change").catch(() => ({}));
    if (change.id === id && change.phase !== "running") {
      return showOutcome(`${capitalized(change.action)} ${change.member}: ${change.error || change.phase}`, change.phase !== "done");
    }
  }
  showOutcome(doing + ": the result is not known; see the events below", true);
}
const membersDrained = (wanted) => summary.members.filter((member) => isDrained(member) === wanted).map((member) => member.name);
function openMemberChange(verb, candidates, text) {
  open({title: capitalized(verb) + " a member?", text, confirm: capitalized(verb), label: "Member", candidates,
    force: verb === "drain" && "accept a degraded cluster (--allow-degraded)", method: "POST", path: "/member-change",
    body: () => ({action: verb, member: $("candidate").value, allow_degraded: $("force").checked}), watch: watchMemberChange});
}
function switchoverCandidates() {
  return summary.members.filter((member) => !isLeader(member) && member.reachable !== false).map((member) => member.name);
}
$("switchover").addEventListener("click", () => {
  const from = summary.members.find(isLeader).name;
  open({title: "Switch over from " + from + "?", text: "Another member takes over. Clients are briefly disconnected.",
    confirm: "Switch over", candidates: ["", ...switchoverCandidates()], method: "POST", path: "/switchover",
    body: () => Object.assign({leader: from}, $("candidate").value ? {candidate: $("candidate").value} : {})});
});
$("restart").addEventListener("click", () => open({title: "Restart PostgreSQL on " + summary.name + "?",
  text: "All clients will be disconnected.", confirm: "Restart", method: "POST", path: "/restart", body: () => ({})}));
$("reinit").addEventListener("click", () => open({title: "Reinitialize " + summary.name + "?",
  text: "The data directory will be replaced with a new clone from the cluster.", confirm: "Reinitialize", force: "cancel any running operation",
  method: "POST", path: "/reinitialize", body: () => ({force: $("force").checked})}));
$("drain").addEventListener("click", () => openMemberChange("drain", membersDrained(false),
  "The member keeps replicating, but gets no new clients and cannot be promoted. A leader switches over first, "
  + "which disconnects its clients and empties unlogged tables."));
$("undrain").addEventListener("click", () => openMemberChange("undrain", membersDrained(true), "The member returns to service."));
$("pause").addEventListener("click", () => {
  const on = !summary.pause;
  open({title: on ? "Pause the cluster?" : "Resume the cluster?", confirm: on ? "Pause" : "Resume",
    text: on ? "Maintenance mode: automatic failover is disabled until you resume the cluster." : "Automatic failover is enabled again.",
    method: "PATCH", path: "/config", body: () => ({pause: on ? true : null})});
});
$("cancel").addEventListener("click", () => $("ask").close());
$("form").addEventListener("submit", () => {
  const [next, headers] = [action, credentials()];
  $("password").value = "";
  if (next.run) return next.run(headers);
  const body = next.body();
  perform({...next, body: () => body}, headers);
});
