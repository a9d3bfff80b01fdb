// The answers at the top of the page, and the state of the buttons.
// Asynchronous replication and a single voter are no faults, but must not be shown in green.
const RISKY = {data_loss: "yes", store: "no", backups: "no"};
const NO_BACKUPS = {level: "ok", answer: "not configured", text: "no member has a backup section, so pgherd takes no backups"};
const UNKNOWN = {answer: "unknown", text: ""};
const capitalized = (text) => text.charAt(0).toUpperCase() + text.slice(1);

function renderAnswer(id, {level, answer, text}, shown = capitalized(answer)) {
  const [word, detail] = [$(id).querySelector("strong"), $(id).querySelector("p")];
  const isNeutral = !level || (level === "ok" && [RISKY[id], NO_BACKUPS.answer].includes(answer));
  $(id).className = "card " + (isNeutral ? "neutral" : levelClass(level));
  $(id).dataset.level = level || "unknown";
  $(id).dataset.answer = answer;
  if (word.textContent !== shown) word.textContent = shown;
  if (detail.textContent !== text) detail.textContent = text;
}
function renderHealth(health, noPrimary) {
  const writes = noPrimary && (noPrimary.writes_fail === "yes" ? "No: writes fail" : "Writes may fail");
  const isDegraded = health.answer === "no" && health.level === "warning";
  renderAnswer("health", health, writes || (isDegraded ? "Degraded" : undefined));
  show("remedy", !!noPrimary);
  setText("remedy", noPrimary ? `What to do: ${noPrimary.remedy}.` : "");
}
function storeMember({name, state, healthy, role}, store) {
  const notes = [role === "witness" && "witness", state !== "voter" && state, name === store.leader && "etcd leader",
    !healthy && state !== "absent" && "unhealthy", !role && "agent unreachable"].filter(Boolean);
  const item = element("li", notes.length ? `${name} (${notes.join(", ")})` : name, healthy && role ? "" : "bad");
  item.dataset.member = name;
  return item;
}
// The card exists only with a managed store.
function renderStore(store) {
  if (!store) return $("store")?.remove();
  if (!$("store")) $("answers").append($("store-card").content.cloneNode(true));
  renderAnswer("store", store);
  replaceIfChanged($("store-members"), store.members.map((member) => storeMember(member, store)));
}
function siteLoss({name, members, answer, text}) {
  const item = element("li", `${name} (${members.join(", ")}): ${text}`, answer === "no" ? "bad" : "");
  item.dataset.site = name;
  return item;
}
// The card exists only with two or more sites.
function renderSites(sites) {
  if (!sites) return $("sites")?.remove();
  if (!$("sites")) $("answers").append($("sites-card").content.cloneNode(true));
  renderAnswer("sites", sites);
  replaceIfChanged($("site-losses"), sites.sites.map(siteLoss));
}
// Only a member that is present reports whether it has a backup section.
function renderBackups({backups, members}) {
  const verdict = backups || (members.some((member) => member.reachable !== false) ? NO_BACKUPS : UNKNOWN);
  renderAnswer("backups", {...verdict, text: withLocalTimes(verdict.text)});
}
function upgradeMember({name, stage, errors}, kept) {
  const text = `${name}${name === kept ? " (kept on the old version)" : ""}: ${stage || "no report"}`;
  const item = element("li", [text, ...errors].join("; "), errors.length ? "bad" : "");
  item.dataset.member = name;
  return item;
}
// A rolling restart, a major upgrade or a restore.
function renderOperation(operation) {
  show("operation", !!operation);
  setText("operation-text", operation ? capitalized(operation.text) : "");
  const {members = [], kept} = operation?.upgrade || {};
  replaceIfChanged($("operation-members"), members.map((member) => upgradeMember(member, kept)));
}
function renderButtons(isConnected) {
  const leader = summary && summary.members.find(isLeader);
  for (const id of ["restart", "pause", "undrain", "show-config"]) $(id).disabled = !isConnected;
  $("reinit").disabled = !isConnected || (!!leader && leader.name === summary.name);
  $("drain").disabled = !isConnected || !leader;
  show("undrain", !!summary && membersDrained(true).length > 0);
  $("switchover").disabled = !isConnected || !leader || !switchoverCandidates().length;
}
function renderOverview() {
  setText("scope", summary.scope);
  setText("me", summary.name);
  const leader = summary.members.find(isLeader);
  document.title = `${summary.level.toUpperCase()} ${summary.scope}: ${leader ? leader.name : "no leader"}`;
  document.body.classList.remove("outdated");
  show("lost", false);
  const time = summary.failover_time ? ` in ${summary.failover_time.text}` : "";
  renderHealth(summary.health, summary.no_primary);
  renderAnswer("failover", {...summary.failover, text: summary.failover.text + time});
  renderAnswer("data_loss", summary.data_loss);
  renderStore(summary.store);
  renderSites(summary.sites);
  renderBackups(summary);
  // The first problem is the text of the first answer, and maintenance mode has a banner.
  const others = summary.problems.slice(1).filter((problem) => problem.id !== "paused");
  const since = (problem) => problem.since ? ` (since ${new Date(problem.since).toLocaleString()})` : "";
  replaceIfChanged($("problems"), [...others, ...summary.advice || []].map((problem) =>
    element("li", problem.text + since(problem), "banner " + (problem.level === "critical" ? "bad" : ""))));
  show("paused", summary.pause);
  renderOperation(summary.operation);
  setText("pause", summary.pause ? "Resume…" : "Pause…");
  renderButtons(true);
}
// The page can only query the member that served it. Without that member it knows nothing.
function renderLost(cause, lastUpdate) {
  const name = summary ? summary.name : "This member";
  document.title = `UNKNOWN ${summary ? summary.scope : "pgherd"}: ${name} is unavailable`;
  document.body.classList.add("outdated");
  const others = (summary ? summary.members : []).filter((member) => member.name !== name);
  const links = others.map((member) => uiLink(member, member.name)).filter(Boolean);
  setText("lost-text", `${name}, which serves this page, is unavailable: ${cause}.`
    + (lastUpdate ? ` The information below is from ${lastUpdate.toLocaleTimeString()}.` : "")
    + (links.length ? " Open another member:" : ""));
  replaceIfChanged($("lost-links"), links);
  show("lost", true);
  renderHealth(UNKNOWN);
  for (const id of ["failover", "data_loss", "backups"]) renderAnswer(id, UNKNOWN);
  if (summary?.sites) renderSites({...UNKNOWN, sites: []});
  if (summary?.store) renderStore({...UNKNOWN, members: []});
  $("problems").replaceChildren();
  renderButtons(false);
}
function renderFencingVote(explanation) {
  const fact = (explanation.facts || []).find((fact) => fact.name === "early_failover");
  const leader = fact && fact.value.pledged_against;
  show("voted", !!leader, `This node has suspended replication from ${leader} so that another member can take over.`);
}
