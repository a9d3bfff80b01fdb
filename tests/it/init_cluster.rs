//! `pgherd init --members` and `--join`. The `manual` suite starts the clusters that they configure.

use crate::support::PROGRAM;
use pgherd_testkit::ports::lasting_port;
use pgherd_testkit::postgres::TestDir;
use std::fs;
use std::io::Write;
use std::net::TcpListener;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::{Command, Stdio};

const SAMPLE: &str = include_str!("../../config/pgherd.yml");
const CLUSTER: &str = "--members a=192.0.2.1,b=192.0.2.2 --witness w=192.0.2.3";

/// Returns standard output on success, and standard error otherwise.
fn init(file: &Path, options: &str, input: &str) -> Result<String, String> {
    let mut command = Command::new(PROGRAM);
    command.arg("init").arg(file).args(options.split(' '));
    command.stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut child = command.stderr(Stdio::piped()).spawn().expect("run init");
    let mut stdin = child.stdin.take().expect("a pipe");
    stdin.write_all(input.as_bytes()).expect("write the token");
    drop(stdin);
    let output = child.wait_with_output().expect("wait for init");
    let [out, err] = [output.stdout, output.stderr].map(|it| String::from_utf8(it).unwrap());
    if !output.status.success() {
        return Err(err);
    }
    assert!(!err.contains(&value_of(file, "secret")), "{err}");
    Ok(out)
}

fn value_of(file: &Path, key: &str) -> String {
    let text = fs::read_to_string(file).expect("read the configuration");
    let value = |line: &str| {
        Some(
            line.trim()
                .strip_prefix(key)?
                .strip_prefix(": ")?
                .to_owned(),
        )
    };
    text.lines().find_map(value).expect(key)
}

#[test]
fn a_token_configures_the_other_machines_in_private_files() {
    let directory = TestDir::new();
    let file = |name: &str| directory.path().join(name).join("pgherd.yml");
    // The witness needs no free PostgreSQL port.
    let occupied = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = occupied.local_addr().unwrap().port();
    let token = init(&file("w"), &format!("{CLUSTER} --name w --port {port}"), "").unwrap();
    assert_eq!(token.lines().count(), 1);

    let error = init(&file("b"), "--join --name b", &token).unwrap_err();
    assert!(error.contains(&format!("port {port} is in use")), "{error}");
    let error = init(&file("b"), "--join --name b", &token[..100]).unwrap_err();
    assert!(error.contains("join token") && !error.contains(&token[..30]));
    assert!(!file("b").exists());

    let options = format!("--join --name b --port {}", lasting_port());
    assert_eq!(init(&file("b"), &options, &token).unwrap(), "");
    for key in ["secret", "password"] {
        assert_eq!(value_of(&file("b"), key), value_of(&file("w"), key));
    }
    assert!(
        Path::new(&value_of(&file("b"), "bin_dir"))
            .join("initdb")
            .exists()
    );
    let [of_file, of_parent] =
        [file("b"), directory.path().join("b")].map(|it| it.metadata().unwrap());
    assert_eq!(
        (of_file.mode() & 0o777, of_parent.mode() & 0o777),
        (0o600, 0o700)
    );
    assert!(of_file.uid() != 0 && of_file.uid() == of_parent.uid());
}

#[test]
fn only_the_unmodified_sample_is_replaced() {
    let directory = TestDir::new();
    let file = directory.path().join("pgherd.yml");
    let options = format!("{CLUSTER} --name w");
    let edited = SAMPLE.replace("change-me-1", "wax-seal");
    fs::write(&file, &edited).unwrap();
    assert!(
        init(&file, &options, "")
            .unwrap_err()
            .contains("already exists")
    );
    assert_eq!(fs::read_to_string(&file).unwrap(), edited);

    fs::write(&file, SAMPLE).unwrap();
    init(&file, &options, "").unwrap();
    assert_eq!(file.metadata().unwrap().mode() & 0o777, 0o600);
    assert!(
        init(&file, &options, "")
            .unwrap_err()
            .contains("already exists")
    );
}

#[test]
fn invalid_options_write_nothing() {
    let directory = TestDir::new();
    let file = directory.path().join("pgherd.yml");
    for (options, cause) in [
        (
            format!("{CLUSTER} --name w --scope a/b"),
            "invalid: scope: ",
        ),
        (
            format!("{CLUSTER} --name a --bin-dir /nonexistent"),
            "not installed in",
        ),
        (format!("{CLUSTER} --sample"), "cannot be used with"),
        (format!("{CLUSTER} --join"), "cannot be used with"),
        ("--join --async".to_owned(), "cannot be used with"),
        ("--port 5433".to_owned(), "--members"),
    ] {
        let error = init(&file, &options, "").unwrap_err();
        assert!(
            error.contains(cause) && !file.exists(),
            "{options}: {error}"
        );
    }
}
