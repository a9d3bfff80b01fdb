//! The checks for a witness, which has no database.

use super::store::Survey;
use super::{Diagnosis, Report, addresses, certificates, file};
use pgherd_managed_store::Agents;
use pgherd_messages::store_manager::Role;
use pgherd_node_config::WitnessSettings;
use pgherd_types::err;
use std::path::Path;

/// Whether the agent of this configuration is running as a witness.
pub async fn is_running_as_witness(settings: &WitnessSettings) -> bool {
    let (access, scope) = (&settings.member.access, &settings.member.scope);
    let (Ok(agents), Some((own, _))) = (Agents::open(access, scope), &access.own) else {
        return false;
    };
    let response = agents.query(own).await;
    response.is_ok_and(|response| response.report.role == Role::Witness)
}

pub async fn diagnose_witness(path: &Path, settings: &WitnessSettings, report: &mut Report) {
    report.add("security", file::check(path));
    report.add(
        "certificates",
        certificates::check_rest(&settings.restapi, &settings.ctl),
    );
    report.add("addresses", addresses::check_witness(settings).await);
    let survey = Survey::take(&settings.member).await;
    survey.check(report).await;
    if !survey.was_started {
        return report.skip("agent", "the witness has not been started on this node yet");
    }
    let problem = |cause| {
        Diagnosis::new(
            err!("the witness does not respond", source = cause),
            "start `pgherd witness`; if it is running, check restapi.listen, restapi.connect_address and its log",
        )
    };
    report.add("agent", survey.own_failure().map(problem));
}
