//! `pgherd init --members` and `--join`, and `pgherd join-token`. The `hosts` suite starts the
//! clusters that they configure.

use crate::support::tested_binary;
use pgherd_testkit::ports::{lasting_pair, lasting_port};
use pgherd_testkit::postgres::TestDir;
use serde_json::Value;
use std::fs;
use std::io::Write;
use std::net::TcpListener;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::{Command, Stdio};

const SAMPLE: &str = include_str!("../../config/pgherd.yml");
const TWO_DATABASES: &str = "--members a=192.0.2.1,b=192.0.2.2 --witness w=192.0.2.3";
const CLUSTER: &str =
    "--members a=192.0.2.1,b=192.0.2.2 --witness w=192.0.2.3 --without-standby wait";

/// Returns standard output on success, and standard error otherwise.
pub fn init(file: &Path, options: &str, input: &str) -> Result<String, String> {
    let mut command = Command::new(tested_binary());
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
fn the_password_command_prints_the_generated_passwords() {
    let directory = TestDir::new();
    let file = directory.path().join("pgherd.yml");
    let ports = format!("--port {}", lasting_port());
    init(&file, &format!("{CLUSTER} --name a {ports}"), "").unwrap();
    let password = |role: &str| {
        let mut command = Command::new(tested_binary());
        command.args(["password", role, "-c"]).arg(&file);
        let output = command.output().expect("run password");
        [output.stdout, output.stderr].map(|it| String::from_utf8(it).unwrap())
    };
    let tree = pgherd_node_config::merged(Some(&file), []).unwrap();
    let roles = &tree["postgresql"]["authentication"];
    for (role, section) in [
        ("superuser", &roles["superuser"]),
        ("replication", &roles["replication"]),
        // Without a role of its own, a rewind uses the superuser.
        ("rewind", &roles["superuser"]),
        ("restapi", &tree["restapi"]["authentication"]),
    ] {
        let expected = format!("{}\n", section["password"].as_str().expect(role));
        assert_eq!(password(role), [expected, String::new()]);
    }

    let line = format!(
        "password: {}\n",
        roles["superuser"]["password"].as_str().unwrap()
    );
    fs::write(
        &file,
        fs::read_to_string(&file).unwrap().replace(&line, "\n"),
    )
    .unwrap();
    let [out, error] = password("superuser");
    assert!(
        out.is_empty() && error.contains("superuser.password"),
        "{error}"
    );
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
    let written = fs::read_to_string(&file).unwrap();
    init(&file, &options, "").unwrap();
    assert_eq!(fs::read_to_string(&file).unwrap(), written);
}

#[test]
fn invalid_options_write_nothing() {
    let directory = TestDir::new();
    let file = directory.path().join("pgherd.yml");
    let port = lasting_port();
    for (options, cause) in [
        (
            format!("{CLUSTER} --name w --scope a/b"),
            "invalid: scope: ",
        ),
        (
            format!("{CLUSTER} --name a --bin-dir /nonexistent"),
            "not installed in",
        ),
        (format!("{TWO_DATABASES} --name w"), "--without-standby"),
        (format!("{CLUSTER} --async"), "cannot be used with"),
        (format!("{CLUSTER} --sample"), "cannot be used with"),
        (format!("{CLUSTER} --join"), "cannot be used with"),
        ("--join --async".to_owned(), "cannot be used with"),
        ("--join --database app".to_owned(), "cannot be used with"),
        ("--memory 1GB".to_owned(), "--members"),
        (format!("{CLUSTER} --database postgres"), "reserved"),
        (
            format!("{CLUSTER} --name a --virtual-ip 192.0.2.2"),
            "belongs to b",
        ),
        (
            format!("{CLUSTER} --name a --host-name db:5432"),
            "without a port",
        ),
        (
            format!("{CLUSTER} --name a --port {port} --data-dir /etc"),
            "not empty",
        ),
        (
            format!("{CLUSTER} --name a --port {port} --data-dir /proc/d --store-dir /proc/d/s"),
            "inside",
        ),
        ("--port 5433".to_owned(), "--members"),
    ] {
        let error = init(&file, &options, "").unwrap_err();
        assert!(
            error.contains(cause) && !file.exists(),
            "{options}: {error}"
        );
    }
}

pub fn configuration(file: &Path) -> Value {
    pgherd_node_config::merged(Some(file), []).unwrap()
}

#[test]
fn the_token_carries_the_shared_options_but_a_smaller_member_gets_less_memory() {
    let directory = TestDir::new();
    let [a, b, data, store] =
        ["a.yml", "b.yml", "volume/data", "store"].map(|it| directory.path().join(it));
    let options = format!(
        "{CLUSTER} --name a --port {} --memory 16TB --database it's --host-name db.example --data-dir {} --store-dir {}",
        lasting_port(),
        data.display(),
        store.display()
    );
    let token = init(&a, &options, "").unwrap();
    assert!(data.metadata().unwrap().uid() != 0 && store.metadata().unwrap().uid() != 0);
    assert!(
        data.with_extension("pgherd").is_dir(),
        "the state directory"
    );
    init(&b, "--join --name b", &token).unwrap();
    let [of_a, of_b] = [&a, &b].map(|it| configuration(it));
    for key in [
        "/postgresql/data_dir",
        "/store/data_dir",
        "/postgresql/tls/extra_hosts",
        "/postgresql/authentication/application",
        "/restapi/managed_tls",
    ] {
        assert_eq!(Some(of_a.pointer(key).expect(key)), of_b.pointer(key));
    }
    assert_eq!(value_of(&a, "shared_buffers"), "4096GB");
    assert_ne!(value_of(&b, "shared_buffers"), "4096GB");
}

#[test]
fn a_restore_can_rename_the_data_directory_on_a_new_volume() {
    if !rustix::process::geteuid().is_root() {
        return eprintln!("skipped: mounting a volume needs root");
    }
    // Returns the owner of the volume, and the messages.
    let on_volume = |preparation: &str| {
        let directory = TestDir::new();
        let script = format!(
            "mkdir volume && mount -t tmpfs -o mode=755 test volume && {preparation} && \
             \"$0\" init a.yml {CLUSTER} --name a --port {} --data-dir volume/postgresql >token && \
             stat -c %U volume",
            lasting_port()
        );
        let mut command = Command::new("unshare");
        command.args(["--mount", "sh", "-c", &script, tested_binary()]);
        let output = command.current_dir(directory.path()).output().unwrap();
        [output.stdout, output.stderr].map(|text| String::from_utf8(text).unwrap())
    };
    let [owner, messages] = on_volume("mkdir volume/lost+found");
    assert_eq!(owner.trim(), "postgres", "{messages}");
    assert!(!messages.contains("cannot rename"), "{messages}");
    let [owner, messages] = on_volume("touch volume/other");
    assert_eq!(owner.trim(), "root", "{messages}");
    assert!(messages.contains("volume/postgresql/data"), "{messages}");
}

#[test]
fn a_member_passes_its_current_configuration_to_a_later_machine() {
    let directory = TestDir::new();
    let file = |name: &str| directory.path().join(name);
    let options = format!(
        "{CLUSTER} --name a --port {} --memory 256MB --data-dir {}",
        lasting_port(),
        file("data").display()
    );
    init(&file("a"), &options, "").unwrap();
    let version = Command::new(Path::new(&value_of(&file("a"), "bin_dir")).join("postgres"))
        .arg("-V")
        .output()
        .unwrap();
    let version = String::from_utf8(version.stdout).unwrap();
    let major = version
        .split(|c: char| !c.is_ascii_digit())
        .find(|it| !it.is_empty());
    fs::write(file("data/PG_VERSION"), major.unwrap()).unwrap();
    fs::write(file("data/standby.signal"), "").unwrap();
    let edited = fs::read_to_string(file("a"))
        .unwrap()
        .replace("replicator all", "replicator 192.0.2.0/24");
    fs::write(file("a"), edited + "tags: {nofailover: true}\n").unwrap();
    let token = |arguments: &str| {
        // The command contacts the other members, so it gets a network namespace without routes.
        let mut command = Command::new("unshare");
        if !rustix::process::geteuid().is_root() {
            command.arg("--map-current-user");
        }
        command
            .args(["--net", tested_binary(), "join-token", "-c"])
            .arg(file("a"));
        let output = command.args(arguments.split(' ')).output().unwrap();
        let [out, err] = [output.stdout, output.stderr].map(|it| String::from_utf8(it).unwrap());
        output.status.success().then_some(out).ok_or(err)
    };

    let original = configuration(&file("a"));
    for (machine, name, host) in [("c=192.0.2.4", "c", "192.0.2.4"), ("b", "b", "192.0.2.2")] {
        init(
            &file(name),
            &format!("--join --name {name}"),
            &token(machine).unwrap(),
        )
        .unwrap();
        let joined = configuration(&file(name));
        assert_eq!(joined["restapi"]["connect_address"], format!("{host}:8008"));
        assert!(joined["bootstrap"].is_null() && joined["tags"].is_null());
        assert_eq!(joined["store"], original["store"]);
        for key in [
            "authentication",
            "pg_hba",
            "tls",
            "listen",
            "default_parameters",
        ] {
            assert_eq!(joined["postgresql"][key], original["postgresql"][key]);
        }
    }
    let options = format!("--join --name w --store-dir {}", file("store").display());
    init(&file("w"), &options, &token("w --witness").unwrap()).unwrap();
    assert!(configuration(&file("w"))["postgresql"].is_null());

    let error = init(&file("x"), "--join --name x", &token("b").unwrap()).unwrap_err();
    assert!(error.contains("is for b"), "{error}");
    for (arguments, cause) in [
        ("b=192.0.2.9", "conflicts with the member b"),
        ("x=192.0.2.2", "conflicts with the member b"),
        ("x=192.0.2.9 --witness", "could not find the managed store"),
        ("x=198.51.100.1", "pg_hba"),
    ] {
        let error = token(arguments).unwrap_err();
        assert!(error.contains(cause), "{arguments}: {error}");
    }

    let state_dir = format!("\npostgresql:\n  state_dir: {}\n", file("state").display());
    let text = fs::read_to_string(file("a")).unwrap();
    fs::write(file("a"), text.replace("\npostgresql:\n", &state_dir)).unwrap();
    let options = format!("--join --name b --data-dir {}", file("new").display());
    init(&file("x"), &options, &token("b").unwrap()).unwrap();
    assert!(file("state").is_dir() && !file("new.pgherd").exists());
}

#[test]
fn a_hung_systemctl_does_not_block_init() {
    let directory = TestDir::new();
    let file = |name: &str| directory.path().join(name);
    pgherd_testkit::program::write_script(&file("systemctl"), "exec sleep 30");
    let options = format!("{CLUSTER} --name a --port {} --data-dir", lasting_port());
    let mut command = Command::new(tested_binary());
    command
        .arg("init")
        .arg(file("a"))
        .args(options.split(' '))
        .arg(file("data"));
    let search_path = std::env::var("PATH").unwrap();
    command.env(
        "PATH",
        format!("{}:{search_path}", directory.path().display()),
    );
    let output = command.output().unwrap();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(
        output.status.success() && errors.contains("systemctl did not respond"),
        "{errors}"
    );
}

fn ports(file: &Path) -> Vec<String> {
    let tree = configuration(file);
    let keys = ["/postgresql/listen", "/restapi/listen", "/store/port"];
    let values = keys.map(|key| tree.pointer(key).map(Value::to_string));
    values.into_iter().flatten().collect()
}

#[test]
fn a_further_cluster_gets_its_own_ports_and_paths_and_a_share_of_the_memory() {
    let directory = TestDir::new();
    let [first, second] = ["pgherd.yml", "orders.yml"].map(|it| directory.path().join(it));
    // The first cluster has the usual ports, which this machine's own server may be using.
    let options = format!("{CLUSTER} --name a");
    let port = lasting_port();
    init(&first, &format!("{options} --port {port}"), "").unwrap();
    let text = fs::read_to_string(&first).unwrap();
    fs::write(&first, text.replace(&format!(":{port}"), ":5432")).unwrap();

    let options = format!("{options} --scope orders --database app");
    let token = init(&second, &options, "").unwrap();
    assert_eq!(ports(&second).len(), 3);
    assert!(ports(&second).iter().all(|it| !ports(&first).contains(it)));
    assert!(value_of(&second, "data_dir").ends_with("/pgherd-orders"));
    assert!(value_of(&second, "pgpass").ends_with("/pgherd-orders.pgpass"));
    let buffers_mb = |file| {
        let value = value_of(file, "shared_buffers");
        let number: u64 = value[..value.len() - 2].parse().unwrap();
        number << if value.ends_with("GB") { 10 } else { 0 }
    };
    assert_eq!(buffers_mb(&second), buffers_mb(&first) / 2);
    assert_eq!(init(&second, &options, "").unwrap(), token);

    let other = TestDir::new();
    let joined = other.path().join("orders.yml");
    init(&joined, "--join --name b", &token).unwrap();
    assert_eq!(ports(&joined), ports(&second));
    init(&joined, "--join --name b", &token).unwrap();
}

#[test]
fn the_ports_and_paths_of_another_cluster_or_server_are_refused() {
    let directory = TestDir::new();
    let [first, second, data] = ["a.yml", "b.yml", "data"].map(|it| directory.path().join(it));
    let (port, rest, store) = (lasting_port(), lasting_port(), lasting_pair());
    let data = data.display();
    let options =
        format!("--port {port} --rest-port {rest} --store-port {store} --data-dir {data}");
    init(
        &first,
        &format!("{CLUSTER} --name a --scope a {options}"),
        "",
    )
    .unwrap();
    let foreign = directory.path().join("foreign");
    fs::create_dir(&foreign).unwrap();
    fs::write(foreign.join("PG_VERSION"), "15").unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let (occupied, free) = (listener.local_addr().unwrap().port(), lasting_port());
    for (options, cause) in [
        (format!("--port {port}"), "belongs to cluster a"),
        (
            format!("--port {free} --rest-port {rest}"),
            "belongs to cluster a",
        ),
        (
            format!("--port {free} --store-port {}", store + 1),
            "belongs to cluster a",
        ),
        (
            format!("--port {free} --data-dir {data}"),
            "belongs to cluster a",
        ),
        (
            format!("--port {free} --data-dir {data}/b"),
            "belongs to cluster a",
        ),
        (
            format!("--port {free} --data-dir {}/b", foreign.display()),
            "inside the data directory",
        ),
        (format!("--port {free} --rest-port {occupied}"), "is in use"),
        (
            format!("--port {free} --store-port {occupied}"),
            "is in use",
        ),
        (format!("--port {free} --rest-port {free}"), "used twice"),
    ] {
        let error = init(
            &second,
            &format!("{CLUSTER} --name a --scope b {options}"),
            "",
        )
        .unwrap_err();
        assert!(
            error.contains(cause) && !second.exists(),
            "{options}: {error}"
        );
    }
}

#[test]
fn a_witness_of_another_cluster_chooses_its_own_port_for_the_store() {
    let (elsewhere, directory) = (TestDir::new(), TestDir::new());
    let store = lasting_pair();
    let files = ["a", "b"].map(|scope| {
        let (port, rest) = (lasting_port(), lasting_port());
        let options = format!("{CLUSTER} --name a --scope {scope} --port {port} --rest-port {rest} --store-port {store}");
        let name = format!("{scope}.yml");
        let token = init(&elsewhere.path().join(scope).join(&name), &options, "").unwrap();
        let file = directory.path().join(name);
        // The directory is created, so it must not be the default one.
        let options = format!("--join --name w --store-dir {}", file.with_extension("").display());
        init(&file, &options, &token).unwrap();
        init(&file, &options, &token).unwrap();
        file
    });
    let [of_a, of_b] = files.map(|it| value_of(&it, "port").parse::<u16>().unwrap());
    assert!(of_a == store && of_b > store + 1, "{of_a} {of_b}");
}

#[test]
fn a_file_of_an_earlier_release_keeps_the_usual_paths() {
    let directory = TestDir::new();
    let [usual, named] = ["pgherd.yml", "orders.yml"].map(|it| directory.path().join(it));
    let options = format!(
        "{CLUSTER} --name a --scope orders --database app --port {}",
        lasting_port()
    );
    let token = init(&usual, &options, "").unwrap();
    fs::rename(&usual, &named).unwrap();
    assert_eq!(init(&named, &options, "").unwrap(), token);
}

#[test]
fn a_file_without_a_choice_of_strictness_keeps_its_mode() {
    let directory = TestDir::new();
    let file = directory.path().join("pgherd.yml");
    let options = format!("--name a --port {}", lasting_port());
    init(&file, &format!("{CLUSTER} {options}"), "").unwrap();
    let repeat = |choice| init(&file, &format!("{TWO_DATABASES} {options}{choice}"), "");
    assert!(repeat("").unwrap_err().contains("--without-standby"));
    let error = repeat(" --without-standby continue").unwrap_err();
    assert!(error.contains("synchronous_mode_strict differs"), "{error}");

    let text = fs::read_to_string(&file).unwrap();
    let is_new = |line: &&str| line.contains("_mode_strict") || line.contains("_mode_for_");
    let earlier: String = text
        .split_inclusive('\n')
        .filter(|it| !is_new(it))
        .collect();
    fs::write(&file, &earlier).unwrap();
    repeat("").unwrap();
    assert_eq!(fs::read_to_string(&file).unwrap(), earlier);
}
