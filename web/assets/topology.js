// The members, nested by their replication source.
function uiLink(member, text) {
  let url;
  try { url = new URL(member.api_url); } catch { return null; }
  if (!["http:", "https:"].includes(url.protocol)) return null;
  const link = element("a", text);
  link.href = url.origin + "/ui";
  link.rel = "noreferrer";
  link.setAttribute("aria-label", "Open web UI of " + member.name);
  return link;
}
function lagText(member) {
  const ms = ownFields(member).lag_ms;
  return bytes(member.lag) + (typeof ms === "number" ? ", " + age(ms) : "");
}
function progressBar(progress) {
  const label = element("label", progressText(progress), "small progress"), bar = element("progress");
  if (progress.total_bytes) Object.assign(bar, {max: progress.total_bytes, value: progress.done_bytes});
  label.append(bar);
  return label;
}
function memberCard(member) {
  const card = element("div", null, "card " + member.level);
  const isLocal = member.name === summary.name, isReachable = member.reachable !== false;
  // A standby reports that it is streaming, with an unchanged lag, until wal_receiver_timeout.
  const hasLostUpstream = summary.members.some((other) => other.name === member.upstream && other.reachable === false);
  const head = element("div", null, "row");
  head.append(element("h3", member.name + (isLocal ? " (this node)" : "")));
  // An unreachable member may be a former primary, so only the DCS's record of the leader is shown.
  if (member.role && (isReachable || isLeader(member))) head.append(element("span", member.role.replace("_", " "), "badge" + (isLeader(member) ? " lead" : "")));
  const list = element("dl");
  const line = (name, value, cls) => {
    if (value === undefined || value === null || value === "") return;
    list.append(element("dt", name), element("dd", value, cls));
  };
  line("state", member.state || "unknown", !isReachable && !isDrained(member) ? "bad" : hasLostUpstream ? "dim" : levelClass(member.level));
  line("site", member.site);
  line("left at", member.departed_at && new Date(member.departed_at).toLocaleTimeString());
  if (isReachable) line("upstream", member.upstream && member.upstream + (hasLostUpstream ? " (unreachable)" : ""), hasLostUpstream ? "bad" : "");
  if (!isLeader(member) && isReachable) line("lag", hasLostUpstream ? "unknown" : lagText(member));
  line("timeline", member.timeline);
  if (member.connections) line("connections", `${member.connections.used} of ${member.connections.max}`);
  for (const {holds, free_bytes: free, total_bytes: total, low} of member.disks || []) {
    line(holds === "wal" ? "WAL disk free" : "disk free", `${bytes(free)} (${Math.floor(100 * free / Math.max(total, 1))}%)`, low ? "warn" : "");
  }
  line("address", member.host && member.host + ":" + member.port);
  line("virtual IP", member.virtual_ips?.join(", "));
  line("PostgreSQL", member.server_version && `${Math.floor(member.server_version / 10000)}.${member.server_version % 10000}`);
  line("pgherd", member.pgherd_version);
  if (member.pending_restart) line("restart", "pending", "warn");
  if (member.scheduled_restart) line("restart", member.scheduled_restart.schedule);
  line("tags", Object.entries(member.tags || {}).map(([key, value]) => key + "=" + value).join(", "));
  card.append(head, list);
  if (isReachable && ownFields(member).progress) card.append(progressBar(ownFields(member).progress));
  const link = !isLocal && isReachable && uiLink(member, "Open web UI");
  if (link) card.append(link);
  return card;
}
// Removes the member and its cascading standbys from `unplaced`, so that a cycle ends.
function memberItem(member, unplaced = new Set()) {
  unplaced.delete(member);
  const item = element("li");
  item.dataset.member = member.name;
  item.append(memberCard(member));
  const cascading = [...unplaced].filter((other) => other.upstream === member.name);
  if (cascading.length) {
    const list = element("ul");
    list.setAttribute("aria-label", "Standbys of " + member.name);
    list.append(...cascading.map((other) => memberItem(other, unplaced)));
    item.append(list);
  }
  return item;
}
function standbyClusterItem({name, state, lag_bytes: lag, level, text}) {
  const item = element("li"), card = element("div", null, "card " + level), head = element("div", null, "row"), list = element("dl");
  item.dataset.cluster = name;
  head.append(element("h3", name), element("span", "standby cluster", "badge"));
  list.append(element("dt", "state"), element("dd", state, levelClass(level)), element("dt", "lag"), element("dd", bytes(lag ?? "unknown")));
  card.append(head, list, element("p", text, "small"));
  item.append(card);
  return item;
}
function renderTopology() {
  const standbys = summary.members.filter((member) => !isLeader(member) && !member.departed_at);
  standbys.sort((one, other) => (one.site || "").localeCompare(other.site || ""));
  const cascades = (member) => standbys.some((other) => other.name === member.upstream);
  const unplaced = new Set(standbys), items = [];
  for (const member of [...standbys.filter((member) => !cascades(member)), ...standbys]) {
    if (unplaced.has(member)) items.push(memberItem(member, unplaced));
  }
  replaceIfChanged($("leader"), summary.members.filter(isLeader).map((member) => memberItem(member)));
  replaceIfChanged($("standbys"), items);
  replaceIfChanged($("departed"), summary.members.filter((member) => member.departed_at).map((member) => memberItem(member)));
  replaceIfChanged($("standby-clusters"), (summary.standby_clusters || []).map(standbyClusterItem));
}
