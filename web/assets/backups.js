// The list of backups, from GET /backup.
const BACKUPS_POLL_MS = 30000;
let backupsRead = {at: 0};
async function refreshBackups() {
  show("backup-list", !!summary.backups);
  const text = summary.backups?.text, hasChanged = text !== backupsRead.text;
  if (!text || (!hasChanged && Date.now() - backupsRead.at < BACKUPS_POLL_MS)) return;
  backupsRead = {text, at: Date.now()};
  // The member reads the repository only if the primary has reported a change.
  if (hasChanged) await get("/backup?look=now").catch(() => { /* a slow repository: show the previous list */ });
  const reply = await get("/backup").catch(() => ({error: "no response"}));
  const next = reply.next ? `. The next backup is due at ${localTime(reply.next.at)}.` : "";
  setText("backup-note", reply.error ? `Could not list the backups: ${reply.error}` : `Repository: ${reply.repository}${next}`);
  replaceIfChanged($("backup-rows"), (reply.backups || []).reverse().map((it) =>
    tableRow([localTime(it.finished_at), it.kind + (it.damaged ? ", damaged" : ""), bytes(it.bytes), bytes(it.stored_bytes)], it.damaged && "bad")));
}
