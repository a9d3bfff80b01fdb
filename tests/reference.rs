//! Generates the documentation tables whose text comes from the source code, and checks that
//! the pages are up to date. `UPDATE_EXPECT=1 cargo test --test reference` rewrites them.

use regex_lite::Regex;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

type Row = Vec<String>;

fn path(relative: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(relative)
}

fn regex(pattern: &str) -> Regex {
    Regex::new(pattern).unwrap()
}

/// The source of a module and of its direct submodules.
fn module_source(module: &str) -> String {
    let entries = fs::read_dir(path(module)).into_iter().flatten();
    let mut files: Vec<_> = entries.map(|entry| entry.unwrap().path()).collect();
    files.sort();
    files.insert(0, path(&format!("{module}.rs")));
    files
        .iter()
        .filter(|file| file.is_file() && !file.ends_with("tests.rs"))
        .map(|file| fs::read_to_string(file).unwrap())
        .collect()
}

fn table(header: &[&str], rows: impl IntoIterator<Item = Row>) -> String {
    let mut text = format!("| {} |\n", header.join(" | "));
    text += &format!("|{}\n", " --- |".repeat(header.len()));
    for row in rows {
        let cells: Vec<_> = row.iter().map(|cell| cell.replace('|', "\\|")).collect();
        text += &format!("| {} |\n", cells.join(" | "));
    }
    text
}

/// Escapes the characters that Markdown would interpret, except inside code spans.
fn escape(text: &str) -> String {
    let parts = text.split('`').enumerate().map(|(n, part)| match n % 2 {
        0 => regex(r"[*<~]").replace_all(part, r"\$0").into_owned(),
        _ => part.to_owned(),
    });
    parts.collect::<Vec<_>>().join("`")
}

/// Compares the named regions of a page with their generated text, or rewrites them.
fn expect(page: &str, regions: &[(&str, String)]) {
    let file = path(page);
    let current = fs::read_to_string(&file).unwrap();
    let mut expected = current.clone();
    for (name, text) in regions {
        let begin = format!("<!-- generated: {name} -->\n");
        let end = format!("<!-- end of generated: {name} -->\n");
        let (Some(from), Some(to)) = (expected.find(&begin), expected.find(&end)) else {
            panic!("{page} has no region \"{name}\"");
        };
        expected.replace_range(from + begin.len()..to, text);
    }
    if env::var_os("UPDATE_EXPECT").is_some_and(|value| value == "1") {
        fs::write(file, expected).unwrap();
        return;
    }
    let mut lines = current.lines().zip(expected.lines());
    assert!(
        current == expected,
        "{page} is out of date; run `UPDATE_EXPECT=1 cargo test --test reference`\n\
         first difference (page, source): {:#?}",
        lines.find(|(old, new)| old != new).unwrap_or_default()
    );
}

/// The short form of `--help`, which has one line per entry.
fn help(command: Option<&str>) -> String {
    let output = Command::new(env!("CARGO_BIN_EXE_pgherd"))
        .args(command.into_iter().flat_map(str::split_whitespace))
        .arg("-h")
        .env_clear()
        .output()
        .unwrap();
    assert!(output.status.success(), "{command:?} -h failed");
    String::from_utf8(output.stdout).unwrap()
}

/// The names and descriptions under a heading of a help text, without those for the help itself.
fn help_entries(help: &str, heading: &str) -> Vec<(String, String)> {
    let section = help.split_once(&format!("\n{heading}:\n"));
    let lines = section.map_or("", |(_, rest)| rest).lines();
    lines
        .take_while(|line| !line.is_empty())
        .map(|line| {
            let entry = line.trim().split_once("  ");
            let (name, text) = entry.unwrap_or_else(|| panic!("no description in {line:?}"));
            (name.to_owned(), escape(text.trim()))
        })
        .filter(|(name, _)| name != "help" && name != "-h, --help")
        .collect()
}

/// The commands that can be run, with their summaries. A group is replaced by its subcommands.
fn leaf_commands(group: Option<&str>) -> Vec<(String, String)> {
    let expand = |(name, summary): (String, String)| {
        let command = group.map_or(name.clone(), |group| format!("{group} {name}"));
        match leaf_commands(Some(&command)) {
            none if none.is_empty() => vec![(command, summary)],
            subcommands => subcommands,
        }
    };
    let text = help(group);
    // The overview has one heading for each task.
    let headings = text.lines().filter_map(|line| line.strip_suffix(':'));
    let headings = headings.filter(|it| !["Arguments", "Options"].contains(it));
    let entries = headings.flat_map(|heading| help_entries(&text, heading));
    entries.flat_map(expand).collect()
}

#[test]
fn cli() {
    let overview = help(None);
    let global = help_entries(&overview, "Options");
    let mut commands = Vec::new();
    // Commands that describe an option identically share its row.
    let mut options: Vec<((String, String), Vec<String>)> = Vec::new();
    for (command, summary) in leaf_commands(None) {
        let help = help(Some(&command));
        let usage = &regex(r"Usage: \S+ (.*)").captures(&help).unwrap()[1];
        let usage = usage.replace(" [OPTIONS]", "");
        commands.push(vec![format!("`{usage}`"), summary]);

        let entries = ["Arguments", "Options"].map(|heading| help_entries(&help, heading));
        for entry in entries.concat() {
            match options.iter_mut().find(|(known, _)| *known == entry) {
                Some((_, users)) => users.push(command.clone()),
                None if global.contains(&entry) => {}
                None => options.push((entry, vec![command.clone()])),
            }
        }
    }
    assert!(!commands.is_empty() && !options.is_empty());

    let global = global
        .into_iter()
        .map(|(name, text)| vec![format!("`{name}`"), text]);
    let options = options.into_iter().map(|((name, text), users)| {
        vec![
            format!("`{}`", users.join("`, `")),
            format!("`{name}`"),
            text,
        ]
    });
    expect(
        "docs/reference/cli.md",
        &[
            ("commands", table(&["command", "description"], commands)),
            ("global options", table(&["option", "description"], global)),
            (
                "options",
                table(&["commands", "option", "description"], options),
            ),
        ],
    );
}

/// The HELP text of a metric is the argument after its name: a string literal, a `format!` that
/// interpolates constants or the name of the DCS, or a variable that is bound to a literal.
fn metric_help(source: &str, name: &str) -> String {
    const LITERAL: &str = r#""((?:[^"\\]|\\[\s\S])*)""#;
    let binding = |name: &str, source: &str| {
        let pattern = regex(&format!(r"(?:let|const) {name}(?:: &str)? =\s*{LITERAL}"));
        let last = pattern.captures_iter(source).last();
        last.unwrap_or_else(|| panic!("{name} is not a string literal"))[1].to_owned()
    };
    let argument = regex(&format!(
        r#""{name}",\s*(?:(?:&format!\(\s*)?{LITERAL}|(\w+),)"#
    ))
    .captures(source)
    .unwrap_or_else(|| panic!("no HELP text found for {name}"));
    let text = match argument.get(2) {
        Some(variable) => binding(variable.as_str(), &source[..variable.start()]),
        None => argument[1].to_owned(),
    };
    let text = regex(r"\{([A-Z_]+)\}").replace_all(&text, |found: &regex_lite::Captures| {
        binding(&found[1], source)
    });
    regex(r"\\\n\s*")
        .replace_all(&text, "")
        .replace("the {store}", "the DCS")
        .replace("{store}", "the DCS")
        .replace("\\\"", "\"")
}

#[test]
fn metrics() {
    let source = module_source("web/src/metrics");
    let with_prefix = |prefix: &str| {
        let names = regex(&format!(r#""({prefix}_[a-z0-9_]+)""#));
        let mut rows: Vec<Row> = names
            .captures_iter(&source)
            .map(|found| {
                let help = metric_help(&source, &found[1]);
                vec![format!("`{}`", &found[1]), escape(&help)]
            })
            .collect();
        assert!(!rows.is_empty(), "no {prefix} metrics found");
        rows.sort_by_key(|row| row[0].replace('`', ""));
        table(&["metric", "description"], rows)
    };
    expect(
        "docs/operate/monitoring.md",
        &[
            ("patroni metrics", with_prefix("patroni")),
            ("pgherd metrics", with_prefix("pgherd")),
        ],
    );
}

/// The text of the item that starts with `opening`, up to `closing`.
fn item<'s>(source: &'s str, opening: &str, closing: &str) -> &'s str {
    let found = source.split_once(opening);
    let (_, rest) = found.unwrap_or_else(|| panic!("`{opening}` not found"));
    rest.split_once(closing).unwrap().0
}

/// The first sentence of a doc comment, with intra-doc links reduced to code spans.
fn first_sentence(comment: &str) -> String {
    let lines = comment
        .lines()
        .filter_map(|line| line.trim().strip_prefix("///"));
    let paragraph: Vec<_> = lines
        .map(str::trim)
        .take_while(|line| !line.is_empty())
        .collect();
    let text = paragraph.join(" ");
    let sentence = text.find(". ").map_or(text.as_str(), |end| &text[..=end]);
    escape(&regex(r"\[(`[^`]+`)\]").replace_all(sentence, "$1"))
}

/// The first sentence of each reason's comment, by reason id.
fn reason_comments() -> BTreeMap<String, String> {
    let source = module_source("crates/kernel/src/reason");
    let variants = item(&source, "pub enum Reason {", "\n}");
    let renamed = regex(r#"serialize = "(\w+)""#);
    let comments: BTreeMap<_, _> = regex(r"((?:\n    (?://|#).*)*)\n    ([A-Z]\w*)")
        .captures_iter(variants)
        .map(|found| {
            let id = renamed.captures(&found[1]).map(|it| it[1].to_owned());
            (id.unwrap_or(found[2].to_owned()), first_sentence(&found[1]))
        })
        .collect();
    let variant_count = regex(r"\n    [A-Z]").find_iter(variants).count();
    assert_eq!(
        comments.len(),
        variant_count,
        "one id per variant of Reason"
    );
    comments
}

#[test]
fn reasons() {
    let comments = reason_comments();
    let undocumented: Vec<_> = comments
        .iter()
        .filter(|(_, text)| text.is_empty())
        .map(|(variant, _)| variant)
        .collect();
    assert!(undocumented.is_empty(), "no doc comment: {undocumented:?}");

    let mut rows: Vec<Row> = comments
        .into_iter()
        .map(|(id, text)| vec![format!("`{id}`"), text])
        .collect();
    rows.sort_by_key(|row| row[0].replace('`', ""));
    expect(
        "docs/reference/conditions.md",
        &[("reasons", table(&["id", "meaning"], rows))],
    );
}

/// A new reason must be added to the table of the page, or to the list of exceptions.
#[test]
fn the_no_primary_page_covers_every_lasting_reason() {
    const PAGE: &str = "docs/operate/no-primary.md";
    const EXCEPTIONS: &str = "tests/reasons_without_remedy.txt";
    let [page, exceptions] = [PAGE, EXCEPTIONS].map(|it| fs::read_to_string(path(it)).unwrap());
    let first_cells = item(&page, "| [Reason id]", "\n\n")
        .lines()
        .skip(2)
        .filter_map(|row| row.split('|').nth(1));
    let mut classified: Vec<_> = first_cells
        .chain(exceptions.lines().filter(|line| !line.starts_with('#')))
        .flat_map(|text| text.split([' ', ',', '`']))
        .filter(|id| !id.is_empty())
        .collect();
    for id in reason_comments().keys() {
        let position = classified.iter().position(|it| it == id);
        classified.swap_remove(position.unwrap_or_else(|| {
            panic!("if {id} can last without a primary, add it to {PAGE}, and else to {EXCEPTIONS}")
        }));
    }
    assert!(classified.is_empty(), "repeated or unknown: {classified:?}");
}

#[test]
fn state_files() {
    let source = fs::read_to_string(path("crates/state-file/src/names.rs")).unwrap();
    let rows: Vec<Row> = regex(r#"((?:/// .*\n)+)pub const (\w+):[^"]*"(.*)""#)
        .captures_iter(&source)
        .map(|found| {
            let slash = if found[2].ends_with("_DIR") { "/" } else { "" };
            let text = found[1].replace("/// ", "").replace('\n', " ");
            vec![format!("`{}{slash}`", &found[3]), escape(text.trim())]
        })
        .collect();
    let distinct: BTreeSet<_> = rows.iter().map(|row| row[0].replace('/', "")).collect();
    assert_eq!(
        distinct.len(),
        source.matches("pub const ").count(),
        "each file needs a doc comment and its own name"
    );
    expect(
        "docs/reference/files.md",
        &[("state files", table(&["file", "contents"], rows))],
    );
}

#[test]
fn crates() {
    let entries = fs::read_dir(path("crates")).unwrap().flatten();
    let mut crates: Vec<_> = entries
        .map(|entry| format!("crates/{}", entry.file_name().display()))
        .collect();
    crates.sort();
    crates.extend(["actors", "web"].map(str::to_owned));
    let rows = crates.iter().map(|directory| {
        let manifest = fs::read_to_string(path(directory).join("Cargo.toml")).unwrap();
        let description = regex(r#"\ndescription = "(.+)""#).captures(&manifest);
        let description = description.unwrap_or_else(|| panic!("{directory} has no description"));
        vec![format!("`{directory}`"), escape(&description[1])]
    });
    expect(
        "CONTRIBUTING.md",
        &[("crates", table(&["crate", "contents"], rows))],
    );
}

#[test]
fn eligibility() {
    let source = module_source("crates/kernel/src/eligibility");
    let reasons = fs::read_to_string(path("crates/kernel/src/reason.rs")).unwrap();
    let row = |row: regex_lite::Captures| {
        let function = format!(
            r"\n\n/// (.*)\n(?:///.*\n)*pub fn {}\(((?s:.*?))\n\}}",
            &row[1]
        );
        let function = regex(&function).captures(&source).unwrap();
        let id = |variant: regex_lite::Captures| {
            let renamed = regex(&format!(r#""(\w+)"\)\]\s*{}\b"#, &variant[1]));
            let id = renamed.captures(&reasons).map(|it| it[1].to_owned());
            format!("`{}`", id.as_deref().unwrap_or(&variant[1]))
        };
        let ids: Vec<_> = regex(r"Reason::(\w+)")
            .captures_iter(&function[2])
            .map(id)
            .collect();
        let columns = (2..=5).map(|n| match &row[n] {
            "true" => "yes".to_owned(),
            "false" => "no".to_owned(),
            other => other.to_lowercase(),
        });
        [function[1].to_owned(), ids.join(", ")]
            .into_iter()
            .chain(columns)
            .collect()
    };
    let pattern = regex(r"row\((\w+), +(\w+), +(\w+), +(\w+), +(\w+),");
    let header = [
        "condition",
        "reason",
        "effect",
        "manual override",
        "votes",
        "published",
    ];
    let rows = pattern.captures_iter(&source).map(row);
    expect(
        "docs/concepts/failover.md",
        &[("eligibility", table(&header, rows))],
    );
}

#[test]
fn conditions() {
    let declarations = [
        pgherd_actors::conditions::dcs::ALL,
        pgherd_actors::conditions::host::ALL,
        pgherd_actors::conditions::node::ALL,
        pgherd_actors::conditions::server::ALL,
        pgherd_agent::conditions::ALL,
        pgherd_conditions::member_key::ALL,
        pgherd_conditions::server::ALL,
        pgherd_dcs::conditions::ALL,
        pgherd_managed_store::conditions::ALL,
        pgherd_postgres::conditions::ALL,
        pgherd_web::auth::conditions::ALL,
    ];
    let found = Command::new("grep")
        .args([
            "-rE",
            "^(pgherd_conditions::|crate::)?conditions! ",
            "--include=*.rs",
        ])
        .args(["actors", "crates", "src", "web"].map(path))
        .output()
        .unwrap();
    let found = String::from_utf8(found.stdout).unwrap();
    assert_eq!(found.lines().count(), declarations.len(), "{found}");

    let mut kinds = declarations.concat();
    kinds.sort_by_key(|kind| kind.id);
    for pair in kinds.windows(2) {
        assert_ne!(pair[0].id, pair[1].id);
    }
    let rows = kinds.iter().map(|kind| {
        let mark = if kind.impairs_primary { " †" } else { "" };
        let severity = match (kind.severity.as_str(), kind.delay_s) {
            (severity, 0) => severity.to_owned(),
            (severity, delay) => format!("{severity} after {delay} s"),
        };
        let (meaning, remedy) = (escape(kind.description.trim()), escape(kind.remedy));
        vec![format!("`{}`{mark}", kind.id), severity, meaning, remedy]
    });
    let text = table(&["id", "severity", "meaning", "remedy"], rows);
    expect("docs/reference/conditions.md", &[("conditions", text)]);
}
