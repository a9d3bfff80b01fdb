//! Checks that docs/reference documents exactly the configuration keys, routes and events that
//! exist, and that paths and links in pages and comments resolve. tests/reference.rs covers the
//! generated tables.

use regex_lite::Regex;
use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

type Names = BTreeSet<String>;

/// The first capture group of every match.
fn find(pattern: &str, text: &str) -> Names {
    Regex::new(pattern)
        .unwrap()
        .captures_iter(text)
        .map(|found| found[1].to_owned())
        .collect()
}

fn read(path: &str) -> String {
    fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(path))
        .unwrap_or_else(|e| panic!("{path}: {e}"))
}

/// Lists a directory of the repository recursively, skipping `.git` and `target`.
fn files(directory: &str) -> Vec<String> {
    let entries = fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join(directory))
        .unwrap()
        .flatten();
    let paths = entries.map(|entry| {
        (
            format!("{directory}{}", entry.file_name().display()),
            entry.path().is_dir(),
        )
    });
    let kept = paths.filter(|(path, _)| ![".git", "target"].contains(&path.as_str()));
    kept.flat_map(|(path, is_dir)| {
        if is_dir {
            files(&format!("{path}/"))
        } else {
            vec![path]
        }
    })
    .collect()
}

/// The source of the Rust files that match a path pattern, without comments and tests.
fn code(paths: &str) -> String {
    let paths = Regex::new(&format!("^({paths})\\.rs$")).unwrap();
    let files = files("")
        .into_iter()
        .filter(|path| paths.is_match(path) && !path.contains("test"));
    let text: String = files
        .map(|path| read(&path).split("#[cfg(test)]").next().unwrap().to_owned())
        .collect();
    text.lines()
        .filter(|line| !line.trim_start().starts_with("//"))
        .collect::<Vec<_>>()
        .join("\n")
}

/// The code spans in the first column of every table whose header starts with a match of `header`.
fn rows(page: &str, header: &str) -> Names {
    let tables = Regex::new(&format!(
        "\n\\| (?:{header})[^\n]*\n\\| ---[^\n]*\n((?:\\|[^\n]*\n)+)"
    ))
    .unwrap();
    let rows = tables
        .captures_iter(page)
        .flat_map(|table| find(r"(?:^|\n)\| ([^|]*) \|", &table[1]));
    rows.flat_map(|cell| find("`([^`]+)`", &cell)).collect()
}

fn assert_all(problem: &str, names: &Names, is_valid: impl Fn(&str) -> bool) {
    let invalid: Vec<_> = names.iter().filter(|name| !is_valid(name)).collect();
    assert!(invalid.is_empty(), "{problem}: {invalid:?}");
}

#[test]
fn configuration_keys() {
    let pages = ["configuration", "dynamic-configuration"];
    let pages: String = pages
        .map(|page| read(&format!("docs/reference/{page}.md")))
        .concat();
    let local = "crates/node-config/src/(backup|bootstrap|consistency|consul|ctl|etcd3|events|kubernetes|log|managed_tls|node|pgbouncer|postgresql|restapi|server_files|store|tags|tls|virtual_ip|watchdog|zookeeper)";
    let dynamic = "crates/dynamic-config/src/(backup|settings|scripts|slots|standby_cluster|postgresql|roles)";
    let word = r#""([a-z][a-z0-9_]*)""#;
    let documented: Names = find("`([^`\n]+)`", &pages)
        .iter()
        .flat_map(|span| find("([a-z0-9_]+)", span))
        .collect();
    assert_all(
        "undocumented keys",
        &find(word, &code(&format!("{local}|{dynamic}"))),
        |name| documented.contains(name),
    );
    let mut known = find(
        word,
        &code("crates/(node-config|dynamic-config|types|postgres|sql-client)/src/.*"),
    );
    known.extend(pgherd_types::CallbackAction::ALL.map(|it| it.as_str().to_owned()));
    let role_suffix = Regex::new("_(primary|replica|standby_leader)$").unwrap();
    let leaf = |key: &str| key.rsplit('.').next().unwrap().to_owned();
    assert_all("unknown keys", &rows(&pages, "key|tag"), |key| {
        known.contains(&leaf(key)) || known.contains(&*role_suffix.replace(&leaf(key), ""))
    });
}

#[test]
fn routes() {
    let document: serde_json::Value = serde_json::from_str(
        &pgherd_web::openapi::response(&Default::default())
            .body
            .unwrap(),
    )
    .unwrap();
    let methods = |(path, methods): (&String, &serde_json::Value)| {
        let methods = methods
            .as_object()
            .unwrap()
            .keys()
            .filter(|method| !["head", "options"].contains(&method.as_str()));
        methods
            .map(|method| format!("{} {path}", method.to_uppercase()))
            .collect::<Vec<_>>()
    };
    let routes: Names = document["paths"]
        .as_object()
        .unwrap()
        .iter()
        .flat_map(methods)
        .collect();
    let with_method = |row: String| {
        if row.starts_with('/') {
            format!("GET {row}")
        } else {
            row
        }
    };
    assert_eq!(
        routes,
        rows(&read("docs/reference/rest-api.md"), "path|request")
            .into_iter()
            .map(with_method)
            .collect()
    );
}

#[test]
fn metric_references() {
    let metrics = find(
        r#""((?:patroni|pgherd)_[a-z_]+)""#,
        &code("web/src/metrics.*"),
    );
    // The sections before it name loggers, which have the same prefix.
    let page = read("docs/operate/monitoring.md");
    let (_, section) = page.split_once("\n## Metrics\n").unwrap();
    for (path, text) in [
        ("alerts.yml", &*read("config/prometheus/alerts.yml")),
        ("pgherd.json", &*read("config/grafana/pgherd.json")),
        ("the manual", section),
    ] {
        let used = find(r"\b((?:patroni|pgherd)_[a-z_]*?[a-z])(?:_bucket)?\b", text);
        assert_eq!(&used - &metrics, Names::new(), "unknown metrics in {path}");
    }
}

#[test]
fn events() {
    let derived = find(
        r#""([a-z]+\.[a-z._]+)""#,
        &code(
            "actors/src/events(/changes/.*)?|.*/background/remembered|crates/types/src/(member_change|restore|rolling_restart|rotation|upgrade)",
        ),
    );
    let reported = find(
        r#"(?:Happened\(\s*|"type":\s*)"(?:pgherd\.)?([a-z._]+)""#,
        &code("(actors|web|crates/agent)/.*"),
    );
    let types = &derived | &reported;
    assert_eq!(types, rows(&read("docs/reference/events.md"), "type"));
    let page = read("web/assets/events.js");
    let sentences = page
        .split_once("const SENTENCES = {")
        .unwrap()
        .1
        .split_once("\n};")
        .unwrap()
        .0;
    assert_eq!(
        types,
        find(r#"\n  "([a-z._]+)":"#, sentences),
        "the web UI needs a sentence for each event type"
    );
}

/// Monitoring depends on reason ids, so adding, removing or renaming one must be deliberate.
#[test]
fn reasons() {
    let source = code("crates/kernel/src/reason(/.*)?");
    let (_, rest) = source.split_once("pub enum Reason {").unwrap();
    let (variants, _) = rest.split_once("\n}").unwrap();
    assert_eq!(
        find(
            r#"\n    (?:#\[strum\(serialize = ")?(\w+)(?:"\)\]\n)?"#,
            variants
        ),
        rows(&read("docs/reference/conditions.md"), r"id \| meaning")
    );
}

fn has_heading(page: &str, anchor: &str) -> bool {
    let anchor_of = |heading: &str| {
        let words = heading.trim_start_matches('#').trim().to_lowercase();
        let is_kept = |c: &char| c.is_alphanumeric() || "-_".contains(*c);
        String::from_iter(words.replace(' ', "-").chars().filter(is_kept))
    };
    let mut headings = page.lines().filter(|line| line.starts_with('#'));
    headings.any(|heading| anchor_of(heading) == anchor)
}

#[test]
fn published_links() {
    let link = r"\b(docs/[\w/-]+\.md(?:#[\w-]+)?)";
    let published = find(link, &read("tests/published_links.txt"));
    assert_all("broken published links", &published, |link| {
        let (path, anchor) = link.split_once('#').unwrap_or((link, ""));
        let page = read(path);
        anchor.is_empty() || has_heading(&page, anchor)
    });
    let shipped = String::from_iter(files("config/").iter().map(|path| read(path)));
    assert_all(
        "add to tests/published_links.txt",
        &find(link, &(shipped + &code("(src|web)/.*"))),
        |link| published.contains(link),
    );
}

#[test]
fn files_and_links() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let text_file =
        Regex::new(r"(\.(rs|py|sh|yml|md|toml|html|service|cfg)|/run|Makefile)$").unwrap();
    let directories = "docs|bench|tests|crates|actors|web|src|scripts|config";
    let path_pattern =
        format!(r"(?:^|[^\w/.:<>$}}~*-])((?:\.\./)*(?:{directories})/[\w./*-]*\w|[\w./-]+\.md)\b");
    let mut missing = Vec::new();
    for path in files("")
        .into_iter()
        .filter(|path| text_file.is_match(path))
    {
        let (text, file) = (read(&path), root.join(&path));
        let lines: Vec<_> = text
            .lines()
            .filter(|line| line.contains('/') || line.contains(".md"))
            .collect();
        let ancestors = || {
            file.ancestors()
                .skip(1)
                .take_while(|directory| directory.starts_with(root))
        };
        let exists = |name: &String| {
            name.contains('*') || ancestors().any(|directory| directory.join(name).exists())
        };
        let resolves = |link: &String| {
            let (page, heading) = link.split_once('#').unwrap();
            let page = if page.is_empty() {
                file.clone()
            } else {
                file.parent().unwrap().join(page)
            };
            has_heading(&fs::read_to_string(page).unwrap_or_default(), heading)
        };
        let names = find(&path_pattern, &lines.join("\n"))
            .into_iter()
            .filter(|name| !exists(name));
        let links = find(r"\]\(([^)\s:]*#[^)\s]+)\)", &text)
            .into_iter()
            .filter(|link| !resolves(link));
        missing.extend(names.chain(links).map(|name| format!("{path}: {name}")));
    }
    assert!(missing.is_empty(), "not found:\n{}", missing.join("\n"));
}

#[test]
fn module_files() {
    let sources = files("").into_iter().filter(|path| path.ends_with(".rs"));
    assert_all(
        "see CONTRIBUTING.md for the names of module files",
        &sources.collect(),
        |path| !path.ends_with("/mod.rs") && !read(path).contains("tests.rs\"]"),
    );
}

/// A directory with more modules begins with a map.
const MODULES_WITHOUT_MAP_MAX: usize = 15;

#[test]
fn the_comment_of_a_large_module_names_its_submodules() {
    let is_checked = |path: &String| path.contains("src/") && path.ends_with(".rs");
    for path in files("").into_iter().filter(is_checked) {
        let text = read(&path).replace("#[cfg(test)]\n", "#[cfg(test)] ");
        let modules = find(r"(?m)^(?:pub\S* )?mod (\w+);", &text);
        if modules.len() > MODULES_WITHOUT_MAP_MAX {
            let comment: String = text
                .lines()
                .take_while(|line| line.starts_with("//!"))
                .collect();
            let problem = format!("add to the map in the module comment of {path}");
            assert_all(&problem, &modules, |name| {
                comment.contains(&format!("`{name}`"))
            });
        }
    }
}

/// The source files below these directories whose code, without tests, matches a pattern.
fn sources_with(directories: &[&str], pattern: &str) -> Names {
    let pattern = Regex::new(pattern).unwrap();
    let is_match = |path: &String| {
        let text = read(path);
        pattern.is_match(text.split("\nmod tests {").next().unwrap())
    };
    directories
        .iter()
        .flat_map(|directory| files(directory))
        .filter(|path| path.ends_with(".rs") && !path.contains("test"))
        .filter(is_match)
        .collect()
}

#[test]
fn one_module_deletes_database_files() {
    let allowed = [
        "data_dir/removal.rs",
        "server/files.rs",
        // A lower layer, which removes only its own scratch directory.
        "config_files/settings_trial.rs",
    ];
    assert_all(
        "use data_dir::removal for database files, and files::remove for others",
        &sources_with(&["crates/postgres/src/"], r"\bremove_(file|dir_all)\b"),
        |path| allowed.iter().any(|it| path.ends_with(it)),
    );
}

#[test]
fn state_files_are_named_in_one_list() {
    let join = r"\b(state\s*\.path\(\)|state_dir(_for)?(\([^;\n]*\))?(\s*\.path\(\))?)\s*\.join\(";
    let pattern = format!(r#"{join}\s*("|&?format!|[A-Z])"#);
    assert_eq!(
        sources_with(&["actors/", "crates/", "src/", "web/"], &pattern),
        Names::new(),
        "take the file name from pgherd_state_file::names"
    );
}

#[test]
fn only_actors_write_to_the_registry_of_conditions() {
    // The supervisor of the managed store is the body of an actor.
    let is_actor = |it: &String| ["agent", "conditions", "managed-store"].contains(&it.as_str());
    let mut libraries = find(r"crates/([\w-]+)/src/lib.rs", &files("crates/").join("\n"));
    libraries.retain(|it| !is_actor(it));
    let libraries = Vec::from_iter(libraries).join("|");
    let write = r"\b([A-Z_]{8,})\s*\.(?:raise|clear|set)(?:_for|_all)?\(";
    assert_eq!(
        find(write, &code(&format!("(src|crates/({libraries}))/.*"))),
        Names::new()
    );
}

#[test]
fn errors_are_not_strings() {
    let product = code("(src|actors|web|crates)/.*").replace(&code("crates/sim/.*"), "");
    assert_eq!(
        find(r"(Result<[^<>]*(?:<[^<>]*>)?, String>)", &product),
        Names::new()
    );
    assert_eq!(
        find(r"(.*;[\s\\]*hint:[\s\\])", &product),
        Names::from(["const HINT_LABEL: &str = \"; hint: ".to_owned()])
    );
}
