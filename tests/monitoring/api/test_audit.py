"""The members record who has changed the cluster directly in the DCS."""

from harness.cluster import Cluster
from harness.wait import wait_until

DYNAMIC = {"ttl": 60, "loop_wait": 2, "retry_timeout": 10}


def test_direct_writes_name_their_user(scratch_dir, pgherd):
    with Cluster(scratch_dir, [pgherd] * 2, DYNAMIC) as cluster:
        cluster.start()
        primary = cluster.wait_healthy()
        (standby,) = cluster.others(primary)

        def user_of(operation):
            def find():
                events = standby.rest.get("/events?type=request", timeout=10).json()["events"]
                return [it["data"]["user"] for it in events if it["data"]["operation"] == operation]

            (user,) = wait_until(f"{operation} is recorded", find)
            assert f"{operation} requested by {user} from " in standby.log_file.read_text()
            return user

        primary.kill()
        result = cluster.cli("switchover", "--leader", primary.name, "--candidate", standby.name, "--force")
        assert "falling back to DCS" in result.stdout, result
        assert "@" in user_of("switchover in the DCS")

        scope = cluster.node_config(standby)["scope"]
        result = cluster.cli("remove", scope, stdin=f"{scope}\nYes I am aware\n{primary.name}\n")
        assert result.returncode == 0, result
        assert "@" in user_of("remove cluster in the DCS")
