// The changes of the dynamic configuration. They are loaded on request, because they can contain secrets.
function versionRow({version, time, author, changes}) {
  const value = (it) => it === null ? "not set" : JSON.stringify(it);
  const lines = changes.map((change) => `${change.path.join(".")}: ${value(change.old)} → ${value(change.new)}`);
  return tableRow([`${version}, ${localTime(time)}\n${author || ""}`, lines.join("\n") || "the first recorded version"]);
}
async function loadConfigHistory(headers) {
  const response = await request("/config-history", headers).catch(() => null);
  if (!headers && [401, 403].includes(response?.status)) {
    if (!$("unencrypted").hidden) return setText("config-note", "This needs the password. Open the page with HTTPS.");
    return open({title: "Show the configuration history?", text: "It can contain secrets.", confirm: "Show", run: loadConfigHistory});
  }
  const {versions, redacted, error = "no response"} = await response?.json().catch(() => null) || {};
  const masked = redacted ? ". Possible secrets are masked; pgherd config-history shows them" : "";
  setText("config-note", versions ? `As of ${localTime(Date.now())}${masked}` : `Could not load the history: ${error}`);
  show("config-list", !!versions);
  $("config-rows").replaceChildren(...(versions || []).reverse().map(versionRow));
}
$("show-config").addEventListener("click", () => loadConfigHistory());
