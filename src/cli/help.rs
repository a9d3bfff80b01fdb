//! Groups the commands in `--help` by task, for which clap has no option.

use clap::Command;

const GROUPS: [(&str, &[&str]); 7] = [
    (
        "Setup",
        &["init", "join-token", "check", "run", "witness", "demo"],
    ),
    (
        "Monitoring and diagnostics",
        &[
            "status", "list", "topology", "doctor", "explain", "events", "history", "version",
        ],
    ),
    (
        "Switchover and failover",
        &[
            "switchover",
            "failover",
            "continue-without-standby",
            "promote-cluster",
            "demote-cluster",
        ],
    ),
    (
        "Configuration",
        &[
            "show-config",
            "edit-config",
            "config-history",
            "reload",
            "rotate",
        ],
    ),
    (
        "Maintenance",
        &[
            "member", "restart", "reinit", "pause", "resume", "flush", "upgrade", "store", "remove",
        ],
    ),
    (
        "Backup and recovery",
        &["backup", "restore", "release-copy"],
    ),
    ("Client connections", &["dsn", "password", "query", "tls"]),
];

pub fn grouped(program: Command) -> Command {
    let (header, literal) = (
        program.get_styles().get_header(),
        program.get_styles().get_literal(),
    );
    let width = program
        .get_subcommands()
        .map(|it| it.get_name().len())
        .max()
        .unwrap_or(0);
    let mut template = "{about-with-newline}\n{usage-heading} {usage}\n".to_owned();
    for (title, names) in GROUPS {
        template += &format!("\n{header}{title}:{header:#}\n");
        for command in names
            .iter()
            .filter_map(|name| program.find_subcommand(name))
        {
            let (name, about) = (command.get_name(), command.get_about().unwrap_or_default());
            template += &format!("  {literal}{name:width$}{literal:#}  {about}\n");
        }
    }
    template += &format!(
        "\n{header}Options:{header:#}\n{{options}}\n\nRun a command with --help for its options."
    );
    program.help_template(template)
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::CommandFactory;

    #[test]
    fn every_command_is_in_exactly_one_group() {
        let program = crate::cli::Arguments::command();
        let visible = program.get_subcommands().filter(|it| !it.is_hide_set());
        let mut commands: Vec<_> = visible.map(Command::get_name).collect();
        let mut listed = GROUPS.map(|(_, names)| names).concat();
        commands.sort_unstable();
        listed.sort_unstable();
        assert_eq!(listed, commands);
    }
}
