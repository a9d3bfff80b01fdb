// The replication slots of all members.
function slotRow(member, name, {type, database, active, held_bytes: retained, notes = {}}) {
  const state = !type ? "missing" : active ? "active" : "inactive", warnings = Object.values(notes);
  const kind = database ? `${type} (${database})` : type;
  return tableRow([member.name, name, kind, bytes(retained), [state, ...warnings].join("; ")], warnings.length ? "warn" : "");
}
function renderSlots() {
  const members = [...summary.members].sort((one, other) => isLeader(other) - isLeader(one));
  const rows = members.flatMap((member) => Object.entries(member.slots || {}).map(([name, slot]) => slotRow(member, name, slot)));
  show("slot-list", rows.length > 0);
  replaceIfChanged($("slot-rows"), rows);
}
