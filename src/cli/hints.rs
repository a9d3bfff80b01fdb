//! Adds the cluster's name to the commands that a message recommends.
//!
//! Without the name, `pgherd rotate --confirm` would act on the cluster of `pgherd.yml`. An agent
//! cannot know that cluster on the host of a client, so it adds the name only in its own log, and
//! commands add it to the agent's responses.

/// `init` and `run` are absent because their `-c` takes only a file.
const COMMANDS: &str = "backup,check,config-history,continue-without-standby,demote-cluster,\
    doctor,dsn,edit-config,events,\
    explain,failover,flush,history,join-token,list,member drain,member remove,member undrain,pause,\
    promote-cluster,reinit,release-copy,reload,restart,restore,resume,rotate,show-config,status,store,switchover,\
    tls,upgrade";
const PROGRAM: &str = "pgherd ";

/// Turns `pgherd COMMAND` into `pgherd -c NAME COMMAND`, unless the name follows the command.
pub fn for_cluster(text: &str, name: Option<&str>) -> String {
    // Any other name would need quoting, both for the shell and in JSON.
    let is_plain = |name: &&str| name.chars().all(|c| is_in_word(c) || c == '.');
    let Some(name) = name.filter(is_plain) else {
        return text.to_owned();
    };
    let mut result = String::new();
    let mut copied = 0;
    for (start, _) in text.match_indices(PROGRAM) {
        let end = start + PROGRAM.len();
        let mut commands = COMMANDS.split(',');
        let arguments = commands.find_map(|command| after_word(&text[end..], command));
        let lacks_name = arguments.is_some_and(|it| after_word(it, &format!(" {name}")).is_none());
        if lacks_name && !text[..start].ends_with(|c| is_in_word(c) || c == '/') {
            result += &format!("{}-c {name} ", &text[copied..end]);
            copied = end;
        }
    }
    result + &text[copied..]
}

fn after_word<'t>(text: &'t str, word: &str) -> Option<&'t str> {
    let rest = text.strip_prefix(word)?;
    (!rest.starts_with(is_in_word)).then_some(rest)
}

fn is_in_word(c: char) -> bool {
    c.is_alphanumeric() || c == '-' || c == '_'
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_commands_without_the_name_are_changed() {
        let text = "run `pgherd rotate --confirm`, pgherd list shop2 or pgherd resume";
        assert_eq!(
            for_cluster(text, Some("shop")),
            "run `pgherd -c shop rotate --confirm`, pgherd -c shop list shop2 or pgherd -c shop resume"
        );
        assert_eq!(for_cluster(text, None), text);
        for unchanged in [
            "see pgherd list shop; pgherd restarts it",
            "a pgherd member has /var/lib/pgherd backup files",
            "pgherd init --join",
        ] {
            assert_eq!(for_cluster(unchanged, Some("shop")), unchanged);
        }
    }
}
