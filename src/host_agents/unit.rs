//! Reads the systemd units that start an agent. `systemctl show` is not used, because it needs
//! D-Bus for users other than root, and can hang on a host that is in trouble.

use super::command_line;
use pgherd_postgres::command_words;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::Read;
use std::path::{Path, PathBuf};

/// In the order of precedence.
const DIRECTORIES: [&str; 6] = [
    "etc/systemd/system.control",
    "etc/systemd/system",
    "run/systemd/system",
    "usr/local/lib/systemd/system",
    "usr/lib/systemd/system",
    "lib/systemd/system",
];

pub struct Unit {
    /// With the suffix `.service`.
    pub name: String,
    /// The agent's configuration file.
    pub file: PathBuf,
    pub variables: Vec<(String, String)>,
    /// The section `[Service]`, followed by those of the drop-ins.
    settings: Vec<(String, String)>,
}

/// `root` is `/` except in tests.
pub fn enabled(root: &Path) -> Vec<Unit> {
    let wanted = DIRECTORIES
        .iter()
        .flat_map(|it| entries(&root.join(it)))
        .filter(|it| it.extension().is_some_and(|it| it == "wants"))
        .flat_map(|it| entries(&it));
    let names: BTreeSet<_> = wanted
        .filter_map(|it| Some(it.file_name()?.to_str()?.to_owned()))
        .collect();
    names.iter().filter_map(|it| Unit::load(root, it)).collect()
}

impl Unit {
    /// `None` if the unit is missing or masked, or does not start an agent with a file.
    pub fn load(root: &Path, name: &str) -> Option<Self> {
        let main = with_template(name)
            .iter()
            .flat_map(|it| places(root, it))
            .find(|it| it.exists())?;
        let target = main.canonicalize().ok()?;
        let target = target.file_name()?.to_str()?;
        // An alias is a link to the unit.
        let name = if target.contains('@') { name } else { target };
        let stem = name.strip_suffix(".service")?;
        let instance = stem.split_once('@').unwrap_or_default().1;
        let mut texts = vec![fs::read_to_string(main).ok().filter(|it| !it.is_empty())?];
        let mut drop_ins = BTreeMap::new();
        let directories = with_template(name).map(|it| places(root, &format!("{it}.d")));
        for file in directories.concat().into_iter().flat_map(|it| entries(&it)) {
            if file.extension().is_some_and(|it| it == "conf") {
                drop_ins.entry(file.file_name()?.to_owned()).or_insert(file);
            }
        }
        texts.extend(drop_ins.values().flat_map(fs::read_to_string));
        let with_instance = |text: &String| {
            let text = text.replace("%i", instance);
            service_section(&text.replace("%I", &instance.replace('-', "/")))
        };
        let mut unit = Self {
            name: name.to_owned(),
            file: PathBuf::new(),
            variables: Vec::new(),
            settings: texts.iter().flat_map(with_instance).collect(),
        };
        unit.variables = unit.environment();
        let directory = unit.setting("WorkingDirectory").unwrap_or("/");
        unit.file = Path::new(directory.trim_start_matches('-'))
            .join(command_line::config_file(&unit.command())?);
        unit.file.is_absolute().then_some(unit)
    }

    /// The last value of a setting.
    pub fn setting(&self, key: &str) -> Option<&str> {
        self.values(key).pop()
    }

    /// False for Patroni, which is a Python script.
    pub fn starts_pgherd(&self) -> bool {
        let (command, mut magic) = (self.command(), [0; 2]);
        let program = command.first().filter(|it| !it.contains("python"));
        let read = program.map(|it| fs::File::open(it)?.read_exact(&mut magic));
        matches!(read, Some(Ok(()))) && &magic != b"#!"
    }

    /// An empty assignment resets the list.
    fn values(&self, key: &str) -> Vec<&str> {
        let all = self.settings.iter().filter(|(name, _)| name == key);
        let all: Vec<_> = all.map(|(_, value)| value.as_str()).collect();
        let last = all.rsplit(|it| it.is_empty()).next();
        last.unwrap_or_default().to_vec()
    }

    fn environment(&self) -> Vec<(String, String)> {
        let inline = self.values("Environment").into_iter();
        let inline = inline.filter_map(command_words).flatten();
        let mut variables: BTreeMap<_, _> = inline.filter_map(|it| assignment(&it)).collect();
        for file in self.values("EnvironmentFile") {
            let text = fs::read_to_string(file.trim_start_matches('-')).unwrap_or_default();
            for (name, value) in text.lines().filter_map(assignment) {
                let quoted = command_words(&value).filter(|_| value.starts_with(['"', '\'']));
                variables.insert(name, quoted.map_or(value, |words| words.concat()));
            }
        }
        variables.into_iter().collect()
    }

    /// The words of `ExecStart`, with the variables substituted.
    fn command(&self) -> Vec<String> {
        let line = self.setting("ExecStart").unwrap_or_default();
        let words = command_words(line.trim_start_matches(['-', '+', '!']));
        let substitute = |word: String| {
            let mut variables = self.variables.iter();
            match variables.find(|(name, _)| word.strip_prefix('$') == Some(name)) {
                Some((_, value)) => value.split_whitespace().map(str::to_owned).collect(),
                None => vec![self.variables.iter().fold(word, |word, (name, value)| {
                    word.replace(&format!("${{{name}}}"), value)
                })],
            }
        };
        words.into_iter().flatten().flat_map(substitute).collect()
    }
}

fn with_template(name: &str) -> [String; 2] {
    let template = name.split_once('@').map(|it| format!("{}@.service", it.0));
    [name.to_owned(), template.unwrap_or_else(|| name.to_owned())]
}

fn places(root: &Path, name: &str) -> [PathBuf; DIRECTORIES.len()] {
    DIRECTORIES.map(|it| root.join(it).join(name))
}

fn service_section(text: &str) -> Vec<(String, String)> {
    let lines = text.lines().map(str::trim);
    let lines: Vec<_> = lines.filter(|it| !it.starts_with(['#', ';'])).collect();
    let (mut settings, mut is_service) = (Vec::new(), false);
    for line in lines.join("\n").replace("\\\n", " ").lines() {
        if line.starts_with('[') {
            is_service = line == "[Service]";
        } else if is_service {
            // `TimeoutSec` also sets the stop timeout.
            let line = line.replace("TimeoutSec", "TimeoutStopSec");
            settings.extend(assignment(&line));
        }
    }
    settings
}

fn assignment(text: &str) -> Option<(String, String)> {
    let (name, value) = text.split_once('=')?;
    Some((name.trim().to_owned(), value.trim().to_owned()))
}

fn entries(directory: &Path) -> Vec<PathBuf> {
    let entries = directory.read_dir().into_iter().flatten().flatten();
    entries.map(|it| it.path()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn templates_drop_ins_and_variables_determine_the_file() {
        let root = tempfile::tempdir().unwrap();
        let write = |name: &str, text: &str| {
            let path = root.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        };
        let install = |name: &str, service: &str| {
            let text = format!("[Unit]\nDescription=x\n[Service]\n{service}\n[Install]\n");
            write(&format!("lib/systemd/system/{name}.service"), &text);
        };
        for name in ["cron", "masked", "patroni", "patroni@15-main", "pgherd"] {
            let wants = "etc/systemd/system/multi-user.target.wants";
            write(&format!("{wants}/{name}.service"), "");
        }
        install("cron", "ExecStart=/usr/sbin/cron -f");
        install("disabled", "ExecStart=/usr/bin/patroni /a.yml");
        install("masked", "ExecStart=/usr/bin/patroni /a.yml");
        write("etc/systemd/system/masked.service", "");
        install("patroni@", "ExecStart=/usr/bin/patroni /etc/patroni/%i.yml");
        write("env", "# A=b\nLOCATION=\"/from file.yml\"\n");
        install(
            "patroni",
            &format!(
                "Environment=LOCATION=/inline.yml\nEnvironmentFile=-{}/env\n\
                 ExecStart=/usr/bin/patroni \\\n  ${{LOCATION}}",
                root.path().display()
            ),
        );
        install("pgherd", "ExecStart=/usr/bin/pgherd run /a.yml");
        write(
            "etc/systemd/system/pgherd.service.d/override.conf",
            "[Service]\nWorkingDirectory=/srv\nEnvironment=FILE=b.yml\n\
             ExecStart=\nExecStart=/usr/bin/pgherd run $FILE\n",
        );
        let found = enabled(root.path());
        let line = |it: &Unit| format!("{} {}", it.name, it.file.display());
        assert_eq!(
            Vec::from_iter(found.iter().map(line)),
            [
                "patroni.service /from file.yml",
                "patroni@15-main.service /etc/patroni/15-main.yml",
                "pgherd.service /srv/b.yml"
            ]
        );
    }
}
