// Helpers. web/src/page.rs concatenates the scripts into one module.
const $ = (id) => document.getElementById(id);
const DCS = document.body.dataset.dcs;
const TIMEOUT_MS = 4000;
// The latest response of GET /summary.
let summary = null;

function element(name, text, cls) {
  const made = document.createElement(name);
  if (text !== undefined && text !== null) made.textContent = text;
  if (cls) made.className = cls;
  return made;
}
function show(id, visible, text) {
  $(id).hidden = !visible;
  if (text !== undefined) $(id).textContent = text;
}
function setText(id, text) { if ($(id).textContent !== text) $(id).textContent = text; }
function bytes(n) {
  if (typeof n !== "number") return n === undefined ? "" : String(n);
  const units = ["B", "kB", "MB", "GB", "TB"];
  let at = 0;
  while (n >= 1024 && at < 4) { n /= 1024; at += 1; }
  return (at ? n.toFixed(1) : n) + " " + units[at];
}
function age(ms) {
  if (ms === null || ms === undefined) return "";
  return ms < 10000 ? (ms / 1000).toFixed(1) + " s" : Math.round(ms / 1000) + " s";
}
function tableRow(cells, cls) {
  const row = element("tr", null, cls);
  row.append(...cells.map((text) => element("td", text)));
  return row;
}
const get = async (path) => (await request(path)).json();
function request(path, headers = {}) {
  return fetch(path, {headers: {...headers, Accept: "application/json"}, credentials: "omit", cache: "no-store",
    signal: AbortSignal.timeout(TIMEOUT_MS)});
}
function replaceIfChanged(list, cards) {
  const text = (nodes) => Array.from(nodes, (node) => node.outerHTML).join();
  if (text(list.children) !== text(cards)) list.replaceChildren(...cards);
}
const seconds = (ms) => (ms / 1000).toFixed(1) + " s";
const isLeader = (member) => member.role === "leader" || member.role === "standby_leader";
const isDrained = (member) => !!member.tags?.drained || member.state === "drained";
const ownFields = (member) => member.pgherd || {};
const levelClass = (level) => ({ok: "good", warning: "warn", critical: "bad"})[level];
function localTime(time) {
  const date = new Date(time), isToday = date.toDateString() === new Date().toDateString();
  return isToday ? date.toLocaleTimeString() : date.toLocaleString();
}
const withLocalTimes = (text) => text.replace(/\d{4}-\d\d-\d\dT[\d:.]+(Z|[+-]\d\d:\d\d)/g, (time) => localTime(time).replaceAll(" ", "\u00a0"));
function timeElement(time) {
  const made = element("time", localTime(time));
  made.dateTime = made.title = time;
  return made;
}
function progressText({operation, done_bytes: done, total_bytes: total, eta_s: eta}) {
  const amount = total ? `${bytes(done)} of ${bytes(total)} (${Math.min(100, Math.floor(done / total * 100))}%)` : bytes(done);
  const remaining = typeof eta !== "number" ? "" : `, about ${eta < 120 ? eta + " s" : Math.round(eta / 60) + " min"} left`;
  return (operation ? operation + ": " : "") + amount + remaining;
}
