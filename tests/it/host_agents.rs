//! Without `-c`, commands find the file of this host's agent. Each test has a host of its own: mount
//! and PID namespaces with private copies of `/etc` and `/srv`.

use crate::support::*;
use pgherd_testkit::cluster::Program;
use std::path::Path;
use std::process::Command;

/// `agent USER FILE` starts a Python script named `patroni`, and waits until it runs.
const HOST: &str = r#"
set -eu
mount -t tmpfs -o mode=755 test /srv
mkdir /srv/bin /srv/etc /srv/work
mount -t overlay -o lowerdir=/etc,upperdir=/srv/etc,workdir=/srv/work test /etc
rm -rf /etc/pgherd /etc/patroni* /etc/systemd/system
units=/etc/systemd/system
mkdir -p /etc/pgherd /etc/patroni $units/multi-user.target.wants
cp "$SAMPLE" /etc/pgherd/pgherd.yml
ln -s "$PROGRAM" /srv/bin/pgherd
PATH=/srv/bin:/usr/sbin:/usr/bin:/sbin:/bin
printf '#!/usr/bin/python3\nimport signal\nprint(flush=True)\nsignal.pause()\n' >/srv/bin/patroni
chmod 755 /srv/bin/patroni
mkfifo /srv/started
agent() {
    user=$1 && shift
    ${WRAPPER:-} setpriv --reuid "$user" /srv/bin/patroni "$@" >/srv/started &
    read -r _ </srv/started
}
member() {
    cat >"$1" <<END
scope: $(basename "$1" .yml)
name: a
restapi: {listen: '127.0.0.1:1'}
etcd3: {hosts: '127.0.0.1:1'}
postgresql:
  listen: 127.0.0.1:2
  data_dir: /srv/data/$(basename "$1" .yml)
  authentication: {superuser: {username: postgres}, replication: {username: replicator}}
END
}
enable() {
    printf "[Service]\nUser=postgres\nExecStart=$2\n" >"$units/$1.service"
    ln -sf "$units/$1.service" $units/multi-user.target.wants
}
found() { pgherd check -i "$@" 2>/dev/null | cut -d : -f 1; }
"#;

/// The output of a script. `None` if the test cannot run.
fn on_host(script: &str) -> Option<String> {
    if !rustix::process::geteuid().is_root() {
        eprintln!("skipped: a private host needs root");
        return None;
    }
    let program = Program::reachable(Path::new(tested_binary()));
    let output = Command::new("unshare")
        .args(["--mount-proc", "--pid", "--fork", "--kill-child"])
        .args(["sh", "-c", &format!("{HOST}{script}")])
        .current_dir("/")
        .env_clear()
        .env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin")
        .env("PROGRAM", &program.path)
        .env(
            "SAMPLE",
            concat!(env!("CARGO_MANIFEST_DIR"), "/config/pgherd.yml"),
        )
        .output()
        .expect("run unshare");
    assert!(output.status.success(), "{output:?}");
    Some(String::from_utf8(output.stdout).expect("UTF-8"))
}

pub fn assert_lines(script: &str, expected: &[&str]) {
    let Some(output) = on_host(script) else {
        return;
    };
    assert_eq!(output.lines().count(), expected.len(), "{output}");
    for (line, part) in output.lines().zip(expected) {
        assert!(line.contains(part), "{part} is not in its line:\n{output}");
    }
}

#[test]
fn the_file_of_an_agent_is_preferred_to_the_sample_but_not_to_an_edited_file() {
    let script = r#"
found
echo 'etcd3: {host: x}' >/etc/patroni/dcs.yml
member /etc/patroni/15-main.yml
found
member /srv/enabled.yml
enable pgherd '/srv/bin/pgherd run /etc/pgherd/pgherd.yml'
enable patroni '/srv/bin/patroni /srv/enabled.yml'
found
rm $units/patroni.service
mkdir /srv/conf.d && member /srv/conf.d/running.yml && cd /srv
export PATRONI_SCOPE=of-agent PATRONI_CONFIG_LOCATION=conf.d
agent postgres conf.d
unset PATRONI_SCOPE PATRONI_CONFIG_LOCATION
pgherd doctor | sed -n '1p; /CONFIG_LOCATION/p'
pgherd list 2>&1 | head -n 1
PATRONI_SCOPE=of-caller pgherd list 2>&1 | head -n 1
pgherd list --dcs-url 127.0.0.1:1 2>&1 | head -n 1
member /etc/pgherd/pgherd.yml
found
"#;
    assert_lines(
        script,
        &[
            "/etc/pgherd/pgherd.yml",
            "/etc/patroni/15-main.yml",
            "/srv/enabled.yml",
            "Examining /srv/conf.d",
            "cluster of-agent",
            "cluster of-caller",
            "cluster demo",
            "/etc/pgherd/pgherd.yml",
        ],
    );
}

#[test]
fn several_agents_are_named_and_none_is_chosen() {
    let script = "
member /srv/one.yml && member /srv/two.yml
agent postgres /srv/one.yml
enable patroni@two '/srv/bin/patroni /srv/%%i.yml'
pgherd pause 2>&1 | grep -o '/srv/[a-z.]*\\|with -c'
found -c /srv/two.yml
";
    assert_lines(script, &["one.yml", "two.yml", "with -c", "two.yml"]);
}

#[test]
fn agents_of_other_users_of_containers_and_in_public_directories_are_ignored() {
    let script = r#"
member /srv/other.yml && member /srv/own.yml
mkdir -m 1777 /srv/tmp && member /srv/tmp/temporary.yml
for user in root daemon 54321; do agent $user /srv/other.yml; done
agent postgres /srv/tmp/temporary.yml
echo 'mount --bind /srv/own.yml /srv/other.yml && exec "$@"' >/srv/container
WRAPPER='unshare --mount sh /srv/container' agent postgres /srv/other.yml
found
WRAPPER='unshare --mount' agent postgres /srv/own.yml
found
"#;
    assert_lines(script, &["/etc/pgherd/pgherd.yml", "/srv/own.yml"]);
}

#[test]
fn doctor_reports_a_second_agent_and_an_unsuitable_unit() {
    let script = r#"
doctor() { pgherd doctor "$@" | grep 'two agents\|patroni.*\.service' || echo none; }
member /etc/patroni/15-main.yml && member /etc/patroni/16-other.yml
enable patroni@15-main '/srv/bin/patroni /etc/patroni/%%i.yml\nTimeoutSec=30'
enable patroni@16-other '/srv/bin/patroni /etc/patroni/%%i.yml'
doctor /etc/patroni/15-main.yml
ln -sf "$PROGRAM" /srv/bin/patroni
doctor /etc/patroni/15-main.yml
mkdir $units/patroni@.service.d
printf '[Service]\nRestart=always\nTimeoutStopSec=infinity\nKillMode=process\n' >$units/patroni@.service.d/a.conf
doctor /etc/patroni/15-main.yml
sed 's/^name: a/name: b/' /etc/patroni/15-main.yml >/etc/pgherd/pgherd.yml
pgherd doctor | grep 'systemctl status\|not the examined'
enable pgherd '/srv/bin/pgherd run /etc/pgherd/pgherd.yml'
doctor
"#;
    assert_lines(
        script,
        &[
            "none",
            "patroni@15-main.service does not restart a crashed agent",
            "Restart=always and TimeoutStopSec=infinity and KillMode=process",
            "none",
            "systemctl status patroni@15-main",
            "uses /etc/patroni/15-main.yml",
            "pgherd.service (enabled), and patroni@15-main.service (enabled)",
            "systemctl disable --now patroni@15-main.service",
        ],
    );
}

#[test]
fn doctor_names_the_younger_of_two_running_agents() {
    let script = r#"
member /srv/one.yml
enable patroni '/srv/bin/patroni /srv/one.yml'
agent postgres /srv/one.yml
pgherd doctor | grep -c 'two agents' || true
agent postgres /srv/one.yml
pgherd doctor | grep -c "pause.*terminate process $!;"
"#;
    assert_lines(script, &["0", "1"]);
}
