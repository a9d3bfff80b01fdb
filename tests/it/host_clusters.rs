//! Several clusters on a host: selection by name, and `status --all`. See `host_agents` for the host.

use crate::host_agents::assert_lines;
use crate::store;
use pgherd_testkit::ports::lasting_port;

#[test]
fn a_name_selects_the_file_and_no_command_guesses_among_several() {
    let script = r#"
dcs() { "$@" 2>&1 | grep -o '127.0.0.1:[0-9]*\|several configuration files\|does not exist\|not existing' | head -n 1; }
cluster() { member "$1" && sed -i "s/hosts: '127.0.0.1:1'/hosts: '127.0.0.1:$2'/" "$1"; }
ln -s "$PROGRAM" /srv/bin/patronictl
# Without a network, the error names the DCS of the chosen file.
pgherd() { unshare --net /srv/bin/pgherd "$@"; }
patronictl() { unshare --net /srv/bin/patronictl "$@"; }
cluster /etc/pgherd/shop.yml 3
dcs pgherd history
cluster /etc/pgherd/wiki.yml 4
dcs pgherd history
dcs pgherd doctor
dcs pgherd history wiki
cluster /srv/blog.yml 5 && agent postgres /srv/blog.yml
dcs pgherd switchover blog
dcs pgherd history -c blog
cluster /srv/main.yml 6 && cp /srv/main.yml /etc/pgherd/pgherd.yml
dcs pgherd history
dcs pgherd history elsewhere
dcs pgherd member drain a -c shop
dcs pgherd history shop -c wiki
dcs pgherd history shop -d 127.0.0.1:7
dcs pgherd history -c missing
dcs patronictl history shop
dcs patronictl history -c shop
found -c main
pgherd doctor -c shop | head -n 1
pgherd tls ca -c shop 2>&1 | tail -n 1
pgherd tls ca -c main 2>&1 | tail -n 1
"#;
    let several = "several configuration files";
    let expected = [
        [":3", several, several, ":4", ":5", ":5"],
        [":6", ":6", ":3", ":4", ":7", "does not exist"],
        [
            ":6",
            "not existing",
            "/etc/pgherd/pgherd.yml",
            "Examining /etc/pgherd/shop.yml",
            "pgherd -c shop tls new-key",
            "pgherd tls new-key",
        ],
    ];
    assert_lines(script, &expected.concat());
}

#[test]
fn status_shows_a_witness_beside_an_unreachable_cluster_and_an_invalid_file() {
    let mut cluster = store::prepare(2, 1);
    store::start_all(&mut cluster, "");
    store::await_all_voters(&cluster);
    cluster.await_complete();
    crate::status::await_status(&cluster, 2, (0, "OK"), "can take over");
    let witness = cluster.nodes[2].config();
    let script = r#"
all() { code=0; pgherd status --all "$@" || code=$?; echo "exit $code"; }
all
cp WITNESS /etc/pgherd/test.yml
cp WITNESS /etc/pgherd/copy.yml
all
member /etc/pgherd/down.yml && sed -i "s/:1'/:CLOSED'/" /etc/pgherd/down.yml
echo '[' >/etc/pgherd/invalid.yml
PATRONI_SCOPE=other all
all -f json | python3 -c 'import json; print([(it["scope"], it["level"]) for it in json.loads(input())]); input()'
pgherd list test down 2>&1 | grep -o 'Cluster: test\|cluster down at'
"#;
    let script = script.replace("CLOSED", &lasting_port().to_string());
    assert_lines(
        &script.replace("WITNESS", &witness.to_string_lossy()),
        &[
            "CRITICAL: the status is unknown: this host has no agent",
            "exit 2",
            "OK: test: ",
            "exit 0",
            "CRITICAL: down: the status is unknown",
            "CRITICAL: invalid: the status is unknown",
            "OK: test: ",
            "exit 2",
            "[('down', 'critical'), ('invalid', 'critical'), ('test', 'ok')]",
            "Cluster: test",
            "cluster down at",
        ],
    );
}

#[test]
fn init_refuses_a_second_file_for_the_name_of_a_cluster() {
    let script = r#"
member /etc/pgherd/pgherd.yml && sed -i 's/^scope:.*/scope: shop/' /etc/pgherd/pgherd.yml
pgherd init /etc/pgherd/shop.yml --members a=127.0.0.1 2>&1 || true
"#;
    assert_lines(script, &["already configures a cluster named shop"]);
}

#[test]
fn a_hint_in_the_log_of_an_agent_names_its_cluster_unless_that_is_the_default() {
    let script = r#"
mkfifo /srv/log && install -d -o postgres /srv/data
logged() { while read -r line <&3; do case $line in *"$1"*) return ;; esac; done; false; }
# The reload of a store without a secret fails with a hint.
hint() {
    member "$1" && sed -i "s/listen: '127.0.0.1:1'/listen: '127.0.0.1:API'/; s/:1'/:CLOSED'/" "$1"
    setpriv --reuid postgres pgherd run "$1" 2>/srv/log &
    exec 3</srv/log
    logged 'waiting for the first response from the DCS'
    sed -i 's/^etcd3:.*/store: {members: [a=127.0.0.1]}/' "$1"
    kill -HUP $!
    logged 'reload failed' && echo "$line"
    kill $! && cat <&3 >/dev/null
}
hint /etc/pgherd/shop.yml
hint /srv/blog.yml
hint /etc/pgherd/pgherd.yml
hint /srv/blog.yml
hint /srv/pgherd.yml
pgherd witness /etc/pgherd/shop.yml 2>&1 | grep 'store secret'
"#;
    let script = script.replace("CLOSED", &lasting_port().to_string());
    assert_lines(
        &script.replace("API", &lasting_port().to_string()),
        &[
            "pgherd -c shop store secret",
            "pgherd store secret",
            "pgherd store secret",
            "pgherd -c blog store secret",
            "pgherd store secret",
            "pgherd -c shop store secret",
        ],
    );
}

#[test]
fn init_refuses_a_repository_in_the_data_directory_of_another_cluster() {
    let script = r#"
member /etc/pgherd/shop.yml && install -d -o postgres /srv/data/shop/backups
pgherd init /etc/pgherd/wiki.yml --members a=127.0.0.1 --backup /srv/data/shop/backups 2>&1 | head -n 1
"#;
    assert_lines(script, &["/srv/data/shop/backups overlaps /srv/data/shop"]);
}
