"""Two databases and a witness from `pgherd init`, whose REST port serves HTTPS and plain HTTP. Requires root."""

import dataclasses
import signal
import ssl
import subprocess

import pytest

from harness.capture import captured
from harness.init_cluster import InitCluster
from harness.network import Network, entered
from harness.rest import RestClient
from harness.wait import wait_until

from .conftest import browser
from .page import Page

pytestmark = pytest.mark.smoke


@pytest.fixture(scope="module")
def cluster(module_dir, pgherd):
    with Network() as network, InitCluster(module_dir, pgherd, 2, network) as cluster:
        login = cluster.node_config(cluster.nodes[0])["restapi"]["authentication"]
        cluster.credentials = (login["username"], login["password"])
        cluster.add_host("client", 50)
        cluster.start()
        cluster.wait_healthy()
        wait_until("a synchronous standby", cluster.synchronous_standbys)
        yield cluster


def run(node, *arguments, command=(), codes=(0,)):
    with entered(node.cluster.network.namespace(node.name)):
        result = node.cluster.cli(*arguments, node=node, command=command)
    assert result.returncode in codes, result
    return result.stdout


def anonymous(node, ca=None):
    return RestClient(node.address, node.rest.port, tls=ca and ssl.create_default_context(cadata=ca))


@pytest.fixture
def no_clear_password(cluster):
    """Fails if a host sends a password in clear text. The harness itself is not a host."""
    config = cluster.node_config(cluster.nodes[0])
    secrets = ["authorization: basic", cluster.credentials[1], config["store"]["secret"], config["postgresql"]["authentication"]["replication"]["password"]]
    with captured(cluster.network) as frames:
        yield
        with entered(cluster.network.namespace("client")):
            anonymous(cluster.witnesses[0]).get("/end-of-capture", timeout=10)
        wait_until("the capture is complete", lambda: any(b"/end-of-capture" in frame for frame in frames))
    assert [frame for frame in frames if any(secret.lower().encode() in frame.lower() for secret in secrets)] == []


def test_health_checks_can_use_plain_http_but_the_password_needs_https(cluster):
    node = cluster.wait_healthy()
    plain, encrypted = anonymous(node), anonymous(node, run(node, "tls", "ca"))
    for client in (plain, encrypted):
        for path in ("/primary", "/metrics", "/patroni", "/cluster"):
            client.get(path, timeout=10).expect(200)
    for path in ("/config", "//config/x"):
        assert "WWW-Authenticate" in encrypted.get(path, timeout=10).expect(401).headers
        assert "WWW-Authenticate" not in plain.get(path, timeout=10).expect(403).headers
    dataclasses.replace(encrypted, credentials=("admin", "wrong")).get("/config", timeout=10).expect(401)
    plain.credentials = encrypted.credentials = cluster.credentials
    encrypted.get("/config", timeout=10).expect(200)
    encrypted.post("/reload", {}).expect(202)
    plain.get("/config", timeout=10).expect(403)
    plain.post("/reload", {}).expect(403)
    with entered(cluster.network.namespace(node.name)):
        for address in ("127.0.0.1", node.address):
            RestClient(address, node.rest.port).get("/config", timeout=10).expect(200)
    assert node.log_file.read_text().count("password over plain HTTP") == 1


@pytest.mark.usefixtures("no_clear_password")
def test_the_page_leads_to_https_where_actions_work_with_the_password(cluster, scratch_dir, pytestconfig):
    node = cluster.wait_healthy()
    database = scratch_dir / ".pki/nssdb"
    database.mkdir(parents=True)
    certutil = ["certutil", "-d", f"sql:{database}"]
    subprocess.run([*certutil, "-N", "--empty-password"], check=True)
    subprocess.run([*certutil, "-A", "-a", "-n", "pgherd", "-t", "C,,"], input=run(node, "tls", "ca"), text=True, check=True)
    with entered(cluster.network.namespace("client")), browser(scratch_dir, node.address) as driver:
        page = Page(driver, node, pytestconfig.getoption("screenshots", None))
        page.wait("the page over plain HTTP", page.connected)
        assert not page.element("pause").is_displayed()
        assert driver.execute_script("return fetch('/config').then((it) => it.status)") == 403
        page.element("show-config").click()
        page.wait("no password is requested", lambda: "HTTPS" in page.text("#config-note"))
        page.element("https-link").click()
        page.wait("the page over HTTPS", lambda: driver.current_url.startswith("https:") and page.values("#pause:enabled", "e.id"))
        assert page.submit("pause", cluster.credentials), page.text("#outcome")
        assert cluster.json_key("config")["pause"]
        wait_until("the change is recorded", lambda: "pause" in run(node, "config-history"))
        page.complete_dialog("show-config", cluster.credentials)
        page.wait("the history", lambda: "pause: not set → true" in page.text("#config-rows"))
        page.screenshot("config-history")
        assert page.script_errors() == []
    run(node, "resume", "--wait")


@pytest.mark.usefixtures("no_clear_password")
def test_commands_work_on_members_and_on_the_witness(cluster, patroni):
    for node in (cluster.nodes[0], *cluster.witnesses):
        [standby] = cluster.others(cluster.wait_healthy())
        cluster.wait_until_eligible(standby)
        run(node, "list")
        run(node, "status", codes=(0, 1))
        report = run(node, "doctor", codes=(0, 1))
        assert " found" in report and "not respond" not in report and "rejects" not in report
        run(node, "switchover", "--force")
        assert cluster.wait_healthy() is standby
        command = [*patroni.cli, "-c", node.store_dir / "patronictl.yml", "reload", cluster.scope, "--force"]
        assert subprocess.check_output(node.host.command(command), text=True, timeout=60).count("Reload request received") == 2


def test_a_reload_rotates_the_ca(cluster, pgherd):
    key = subprocess.check_output([*pgherd.cli, "tls", "new-key"], text=True).strip()
    for node in cluster.nodes:
        cluster.node_config(node)["postgresql"]["tls"]["ca_keys"] = [key]
        node.write_config()
        node.agent.send_signal(signal.SIGHUP)
        ca = run(node, "tls", "ca")
        wait_until("a certificate from the new CA", lambda: anonymous(node, ca).healthy("/health"))
        wait_until("the new CA for patronictl", lambda: (node.store_dir / "restapi-ca.crt").read_text() == ca)
    # The witness has only the old CA, but finds the fingerprints in the store.
    run(cluster.witnesses[0], "reload", cluster.scope, "--force")


@pytest.mark.usefixtures("no_clear_password")
def test_the_stand_in_serves_both_protocols_until_an_early_failover(cluster):
    primary = cluster.wait_healthy()
    [standby] = cluster.others(primary)
    cluster.wait_until_eligible(standby)
    clients = (anonymous(primary), anonymous(primary, run(primary, "tls", "ca")))
    primary.kill_agent()
    for client in clients:
        wait_until("the stand-in", lambda: client.get("/primary").expect(200).is_from_stand_in)
    cluster.network.disconnect(primary.name)
    primary.kill()
    wait_until("an early failover", lambda: standby.rest.healthy("/primary") and standby.rest.metric("pgherd_early_failovers_total"))
