// This node's current decision, from GET /explain.
function renderDecision(explanation) {
  if (!explanation.members) { setText("decision", explanation.error || "no explanation"); return; }
  const decision = explanation.decision;
  const next = explanation.next_leader && (explanation.next_leader.length ? explanation.next_leader.join(" or ") + " would become the leader." : "No member could take over.");
  const lease = explanation.lease && (explanation.lease.must_expire ? `The leader's lease would have to expire first: ${explanation.lease.why}.`
    : "The leader's lease would not have to expire first.");
  const outcome = explanation.next_leader && explanation.obstacle
    ? [`No member could take over if the leader's machine failed: ${explanation.obstacle}.`] : [next, lease];
  setText("decision", [...outcome, decision && decision.reason.text].filter(Boolean).join(" "));
  $("candidates").replaceChildren(...explanation.members.map((member) => {
    const row = element("tr");
    const name = element("th", member.name + (member.leads ? " (leader)" : ""));
    name.scope = "row";
    row.append(name, element("td", member.could_lead ? "yes" : "no", member.could_lead ? "good" : "bad"));
    row.append(element("td", member.reason && (member.reason.text || member.reason.id || member.reason)));
    return row;
  }));
  $("facts").replaceChildren(...(explanation.facts || []).map((fact) => {
    const row = element("tr");
    const value = typeof fact.value === "string" ? fact.value : JSON.stringify(fact.value);
    row.append(element("td", fact.name), element("td", value), element("td", age(fact.age_ms)));
    return row;
  }));
}
