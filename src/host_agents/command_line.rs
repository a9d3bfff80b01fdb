//! Recognizes the command line of an agent.

use std::path::Path;

/// The configuration file, if these words start an agent or a witness with one.
pub fn config_file(words: &[String]) -> Option<&str> {
    let words: Vec<_> = words.iter().map(String::as_str).collect();
    let (program, arguments) = words.split_first()?;
    match file_name(program) {
        "pgherd" => of_pgherd(arguments),
        name if name.contains("python") => {
            let script = arguments.iter().position(|it| !it.starts_with('-'))?;
            of_patroni(&arguments[script..])
        }
        _ => of_patroni(&words),
    }
}

fn file_name(path: &str) -> &str {
    let name = Path::new(path).file_name();
    name.and_then(|it| it.to_str()).unwrap_or_default()
}

/// With any option, `patroni` validates or generates a file instead of running.
fn of_patroni<'a>(words: &[&'a str]) -> Option<&'a str> {
    let [program, file] = words else {
        return None;
    };
    (matches!(file_name(program), "patroni" | "patroni.py") && !file.starts_with('-'))
        .then_some(file)
}

fn of_pgherd<'a>(arguments: &[&'a str]) -> Option<&'a str> {
    let without_option = |word: &&'a str| {
        let options = ["--config-file=", "--config-file", "-c"];
        let value = options.iter().find_map(|it| word.strip_prefix(it));
        Some(value.unwrap_or(word)).filter(|it| !it.is_empty())
    };
    match Vec::from_iter(arguments.iter().filter_map(without_option))[..] {
        ["run" | "witness", file] | [file, "run" | "witness"] if !file.starts_with('-') => {
            Some(file)
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_command_line_of_an_agent_has_a_file() {
        let file = |line: &str| {
            let words: Vec<_> = line.split(' ').map(str::to_owned).collect();
            config_file(&words).map(str::to_owned)
        };
        for line in [
            "/usr/local/bin/pgherd run a.yml",
            "pgherd witness -c a.yml",
            "pgherd --config-file=a.yml run",
            "/usr/bin/patroni a.yml",
            "/usr/bin/python3 /usr/bin/patroni a.yml",
            "/opt/venv/bin/python3.12 -s -u /opt/venv/bin/patroni a.yml",
            "/usr/libexec/platform-python patroni.py a.yml",
            "python3 -m patroni a.yml",
        ] {
            assert_eq!(file(line).as_deref(), Some("a.yml"), "{line}");
        }
        for line in [
            "pgherd run",
            "pgherd run --help",
            "pgherd doctor a.yml",
            "patroni --version",
            "patroni --validate-config a.yml",
            "python3 /usr/bin/patronictl list",
            "sudo patroni a.yml",
            "grep patroni a.yml",
        ] {
            assert_eq!(file(line), None, "{line}");
        }
    }
}
