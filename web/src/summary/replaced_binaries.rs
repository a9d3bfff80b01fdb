//! Recommends a restart of the programs whose executable or libraries have been replaced on disk.

use super::observed::Observed;
use pgherd_api::summary::Advice;
use pgherd_types::Program;

pub fn advice(observed: &Observed) -> Vec<Advice> {
    let programs = [
        Program::Agent,
        Program::Witness,
        Program::Etcd,
        Program::Postgres,
    ];
    programs
        .into_iter()
        .filter_map(|program| advice_for(observed, program))
        .collect()
}

fn advice_for(observed: &Observed, program: Program) -> Option<Advice> {
    let of_store = observed.store.iter().flat_map(|it| &it.replaced_binaries);
    let members: Vec<_> = observed
        .members
        .iter()
        .map(|member| (member.name(), &member.key.doc.replaced_binaries))
        .chain(of_store.map(|(name, replaced)| (name.as_str(), replaced)))
        .filter(|(_, replaced)| replaced.contains(&program))
        .map(|(name, _)| name.to_owned())
        .collect();
    let rolling_restart = format!("pgherd restart {} --rolling", observed.status.scope);
    let (id, subject, remedy) = match program {
        Program::Postgres => ("restart_postgres", "PostgreSQL", rolling_restart.as_str()),
        Program::Etcd => ("restart_etcd", "etcd", "pgherd store restart"),
        Program::Agent => (
            "restart_agent",
            "pgherd",
            "pgherd pause --wait, then systemctl restart pgherd there, then pgherd resume",
        ),
        Program::Witness => (
            "restart_witness",
            "pgherd",
            "systemctl restart pgherd-witness there",
        ),
    };
    (!members.is_empty()).then(|| Advice {
        id: id.to_owned(),
        text: format!(
            "{subject} on {} is running a binary or library that has been replaced; hint: {remedy}",
            members.join(", ")
        ),
        members,
    })
}
