"""The commands of the manual, and the routine events of a Kubernetes cluster, under writes."""

import pytest
import yaml

from harness.network import entered
from harness.wait import wait_until
from manual import pages
from restore.s3 import SECRET, s3_repository

from .cluster import CONTROL_ADDRESS, IMAGE, PAGE, run, wait_for_commit

pytestmark = pytest.mark.scenario

RESTRICT = "kubectl label namespace $(kubectl config view -o jsonpath={..namespace}) pod-security.kubernetes.io/enforce=restricted"


class TestRoutine:
    def test_installation(self, release):
        release.sh(RESTRICT)
        release.follow("Installing the chart")
        release.wait_ok()
        assert release.scalar("SELECT upper('é') || current_setting('shared_buffers')") == "É512MB"
        assert release.scalar("SELECT pg_is_in_recovery()", "replicas")
        assert "database system is ready to accept" in release.sh("kubectl logs demo-0")

    def test_deleting_the_primary(self, release):
        with release.writing("the primary's Pod is deleted"):
            pod, _ = release.primary()
            release.sh(f"kubectl delete pod {pod}")
            release.wait_ok()
            assert release.primary()[0] != pod

    def test_draining_its_node(self, release):
        with release.writing("its node is drained") as writer:
            _, node = release.primary()
            release.sh(f"kubectl drain {node} --delete-emptydir-data --timeout=120s")
            wait_for_commit(writer)
            release.sh(f"kubectl uncordon {node}")
            release.wait_ok()

    def test_killing_its_node(self, release, hosts):
        with release.writing("its node loses power") as writer:
            hosts("off", release.primary()[1])
            wait_for_commit(writer)
            hosts("up")
            release.wait_ok()

    def test_stopping_its_kubelet(self, release, hosts):
        with release.writing("its kubelet stops, and the Pod is evicted") as writer:
            pod, node = release.primary()
            hosts("run", node, "sh", "-c", "touch /run/kubelet.stopped; xargs kill </run/kubelet.pid")
            release.sh(f"kubectl wait --for condition=Ready=false pod/{pod} --timeout=120s")

            def conditions():
                return release.get("endpointslices -l kubernetes.io/service-name=demo-primary")["items"][0]["endpoints"][0]["conditions"]

            wait_until("the Service has noticed", lambda: not conditions()["serving"])
            assert conditions()["ready"] and release.scalar("SELECT NOT pg_is_in_recovery()")
            release.sh(f"kubectl delete pod {pod} --wait=false")
            wait_until("a switchover", lambda: release.primary()[0] != pod, interval=2)
            wait_for_commit(writer)
            hosts("run", node, "rm", "/run/kubelet.stopped")
            release.wait_ok()

    def test_changing_parameters(self, release):
        secrets = release.secret("demo-passwords")
        with release.writing("a parameter needs a restart"):
            release.follow("Changing parameters")
        assert release.scalar("SELECT current_setting('max_connections') || current_setting('work_mem')") == "20016MB"
        release.upgrade("parameters.work_mem=null")
        assert release.scalar("SHOW work_mem") == "4MB"
        with pytest.raises(AssertionError, match="work_mem"):
            release.upgrade("parameters.work_mem=much")
        with pytest.raises(AssertionError, match="restoring the previous parameters"):
            release.upgrade("parameters.shared_preload_libraries=missing")
        assert "missing" not in release.pgherd("show-config")
        release.upgrade("parameters.shared_preload_libraries=null,parameters.work_mem=8MB")
        release.sh("helm rollback demo 3 --wait")
        assert release.scalar("SHOW work_mem") == "4MB"
        release.wait_ok()

        release.sh("helm uninstall demo; kubectl delete pod -l cluster-name=demo")
        release.sh(f"helm install demo config/helm --set image={IMAGE}:1,parameters.work_mem=32MB --wait")
        release.wait_ok()
        assert release.scalar("SELECT current_setting('max_connections') || current_setting('work_mem')") == "10032MB"
        assert release.secret("demo-passwords") == secrets

    def test_rolling_out_an_image(self, release):
        with release.writing("an image is rolled out"):
            release.follow("Upgrading and scaling")
        assert {it["spec"]["containers"][0]["image"] for it in release.get("pods -l cluster-name=demo")["items"]} == {f"{IMAGE}:2"}
        release.wait_ok()

    def test_maintenance_mode(self, release):
        release.pgherd("pause --wait")
        with release.writing("the primary's Pod is deleted in maintenance mode"):
            release.sh(f"kubectl delete pod {release.primary()[0]}")
            release.wait_ready()
        pod, _ = release.primary()
        release.sh(f"kubectl exec {pod} -- pg_ctl stop -D pgherd; kubectl wait --for condition=Ready=false pod/{pod} --timeout=90s")
        assert release.scalar("SELECT pg_is_in_recovery()", "replicas")
        release.pgherd("resume --wait")
        release.wait_ok()

    def test_scaling_to_one_member(self, release):
        release.make_primary("demo-2")
        with release.writing("three members become one"):
            release.follow("Upgrading and scaling", 1)
            release.wait_ready(1)
        wait_until("no member is missed", lambda: "has left" not in release.pgherd("status || true"), interval=2)
        release.pgherd("pause --wait")
        release.sh("kubectl delete pod demo-0")
        with release.writing("two members are rolled out"):
            release.pgherd("resume --wait")
            release.upgrade("replicas=2")
            release.upgrade(f"image={IMAGE}:1")
        release.upgrade("replicas=3")
        release.wait_ok()


class TestDisasterRecovery:
    def test_with_an_arbitrary_user_id(self, release, hosts, class_dir):
        with entered(hosts.control), s3_repository(class_dir / "s3", CONTROL_ADDRESS) as bucket:
            endpoint = bucket["options"]["repo1-s3-endpoint"].replace("localhost", CONTROL_ADDRESS)
            options = {"repo1-s3-endpoint": endpoint, "repo1-s3-uri-style": "path", "repo1-storage-verify-tls": False}
            values = {"podSecurityContext": {"runAsUser": 123456}, "backup": {"options": options}}

            def follow(section, block=0):
                (class_dir / "own.yaml").write_text(yaml.dump(values))
                commands = pages.scripts(PAGE, f"## {section}")[block].replace("REGISTRY/", "localhost/").replace("//bucket/", "//backups/")
                release.sh(f"AWS_ACCESS_KEY_ID=test AWS_SECRET_ACCESS_KEY={SECRET}\n" + commands.replace("config/helm", "config/helm -f own.yaml"))

            release.sh(f"{RESTRICT}; helm install demo config/helm --set image={IMAGE}:1,podSecurityContext.runAsUser=123456 --wait")
            with release.writing("backups are enabled") as writer:
                follow("Backups")
                release.wait_ok()
                release.upgrade("parameters.work_mem=8MB")
                release.pgherd("backup")
            psql = f"kubectl exec {release.primary()[0]} -- psql -Atc"
            segment = release.sh(f"{psql} 'SELECT pg_walfile_name(pg_switch_wal())'")
            wait_until("the WAL is archived", lambda: release.sh(f"{psql} 'SELECT last_archived_wal FROM pg_stat_archiver'") >= segment, interval=1)
            with pytest.raises(AssertionError, match="helm uninstall first"):
                release.upgrade("fromBackup.repository=s3://backups/demo")
            release.sh("helm uninstall demo; kubectl delete pvc --all")

            release.sh(f"helm install demo config/helm --set image={IMAGE}:1")
            wait_until("the cause is reported", lambda: "pgherd remove" in release.sh("kubectl exec demo-0 -- pgherd status || true"), interval=2)

            values["fromBackup"] = {"options": options}
            follow("Recovering from a backup")
            follow("Recovering from a backup", 1)
            release.wait_ok()
            release.assert_has(writer)


class TestPreviousChart:
    def test_upgrade_from_version_1_1(self, release, hosts):
        def versions():
            return {release.sh(f"kubectl exec demo-{number} -- pgherd --version").split()[-1] for number in range(3)}

        release.sh(f"helm install demo {hosts.home}/1.1/config/helm --set image={IMAGE}:1.1 --wait")
        release.wait_ok()
        assert versions() == {"1.1.0"}
        secrets = release.secret("demo-passwords")
        with release.writing("the chart is upgraded"):
            release.follow("Upgrading and scaling")
            release.wait_ok()
            assert versions() == {run("sh", "scripts/version")}
            release.pgherd("edit-config --force -s prewarm_standbys=true")
            wait_until("the standbys are prewarmed", lambda: "working set" in release.pgherd("status"), 120, 2)
            release.pgherd("switchover --force")
            release.wait_ok()
        assert release.secret("demo-passwords") == secrets
        assert release.pgherd("password superuser") == secrets["superuser"]


class TestPlainManifests:
    def test_upgrade_from_version_1_0(self, release, hosts):
        def apply(directory, tag):
            edit = f"s|image: .*|image: {IMAGE}:{tag}|"
            release.sh(f"sed -s -e '1i---' -e '{edit}' {directory}/kubernetes/* | kubectl apply -f -; kubectl rollout status sts/demo --timeout=300s")
            release.wait_ok()

        release.follow("Plain manifests")
        apply(hosts.home / "old/config", 0)
        with release.writing("the manifests are upgraded"):
            apply("config", 1)

    def test_the_primary_and_its_synchronous_standby_leave_together(self, release):
        release.pgherd("member drain demo-0")
        release.pgherd("member undrain demo-0")
        release.wait_ok()
        key = release.get("configmap demo-sync")["metadata"]["annotations"]
        assert {key["leader"], key["sync_standby"]} == {"demo-1", "demo-2"}
        with release.writing("the asynchronous standby remains"):
            release.sh("kubectl scale sts/demo --replicas=1")
            release.wait_ready(1)
