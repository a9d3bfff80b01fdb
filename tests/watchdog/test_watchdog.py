"""The watchdog on devices that really reset a machine.

The tests form one scenario: each starts in the state that the previous one left.
"""

import json

import pytest

from harness.etcd import DeletionWatch

from .guest import CONFIG_KEY, DEVICE, DEVICE_TIMEOUT, LEADER_KEY, GuestNode, wait_for

pytestmark = pytest.mark.scenario


def assert_reset_before_lease_expires(node: GuestNode, signal_name: str, event: str) -> None:
    """Signals the agent and the guard, so that only the device can fence PostgreSQL."""
    machine, boots = node.machine, node.machine.boots
    deletions = DeletionWatch(node.etcd.members[0], LEADER_KEY)
    node.signal_programs(signal_name, "pgherd")
    node.assert_writable()
    node.assert_writable()
    reset = wait_for("the machine is reset", lambda: machine.resets)[0]
    assert node.lease_remaining() is not None
    assert reset.event == event
    expired_at = wait_for("the leader key expires", lambda: deletions.times)[0]
    deletions.stop()
    assert reset.at < expired_at
    print(f"\nreset {expired_at - reset.at:.1f} s before the leader key expired")
    machine.wait_for_boot(boots + 1)
    machine.resets.clear()


def wait_until_armed_primary(node: GuestNode) -> None:
    node.wait_until_primary()
    node.wait_until_armed()


def test_primary_arms_a_required_device(node: GuestNode) -> None:
    node.add_device("i6300esb")
    node.start()
    wait_until_armed_primary(node)
    assert node.psql("CREATE TABLE ledger (id int)").status == 0
    node.assert_writable()


def test_keepalives_prevent_a_reset(node: GuestNode) -> None:
    node.assert_survives_device_timeout()
    node.wait_until_armed()
    node.assert_writable()


def test_reset_when_agent_and_guard_are_killed(node: GuestNode) -> None:
    assert_reset_before_lease_expires(node, "KILL", "WATCHDOG")


def test_no_promotion_without_a_required_device(node: GuestNode) -> None:
    since = node.log_length()
    node.start()

    def refuses_promotion() -> bool:
        status = node.rest.get("/patroni", timeout=10).expect(200).json()
        assert status.get("watchdog_failed") is True
        assert status["pgherd"]["reason"]["id"] == "WatchdogUnusable"
        return True

    wait_for("the node reports the unusable watchdog", refuses_promotion)
    node.wait_for_log(since, "ERROR", DEVICE)
    assert node.lease_remaining() is None
    assert not node.is_primary()


def test_promotion_once_the_device_appears(node: GuestNode) -> None:
    node.add_device("i6300esb")
    wait_until_armed_primary(node)
    node.assert_no_rows_lost()


def test_graceful_shutdown_disarms_the_device(node: GuestNode) -> None:
    node.terminate()
    assert node.device("state") == "inactive"
    node.assert_survives_device_timeout()
    node.start()
    wait_until_armed_primary(node)


def test_maintenance_mode_disarms_the_device(node: GuestNode) -> None:
    node.cli("pause --wait")
    node.wait_until_disarmed()
    node.assert_survives_device_timeout()
    node.assert_writable()
    node.cli("resume --wait")
    node.wait_until_armed()


def test_fencing_precedes_a_reset_when_etcd_is_unresponsive(node: GuestNode) -> None:
    """The device is set to fire after the fence, and is disarmed once PostgreSQL has stopped."""
    node.etcd.members[0].freeze()
    wait_for("the device is set to fire after the fence", lambda: int(node.device("timeout")) < DEVICE_TIMEOUT)
    node.wait_until_disarmed()
    assert not node.is_primary()
    node.assert_survives_device_timeout()
    node.etcd.members[0].thaw()
    wait_until_armed_primary(node)


def test_no_reset_when_a_killed_agent_restarts_in_time(node: GuestNode) -> None:
    node.signal_agent("KILL")
    node.start()
    node.assert_survives_device_timeout()
    node.wait_until_armed()
    node.assert_writable()


def test_maintenance_mode_disarms_a_device_that_was_left_armed(node: GuestNode) -> None:
    """All processes die together, and maintenance mode is on when the agent restarts."""
    node.signal_programs("KILL", "pgherd postgres")
    node.etcd.put(CONFIG_KEY, json.dumps(json.loads(node.etcd.get(CONFIG_KEY)) | {"pause": True}))
    assert node.device("state") == "active"
    node.start()
    node.wait_until_disarmed()
    node.assert_survives_device_timeout()
    assert node.psql("SELECT 1").status != 0
    node.cli("resume --wait")
    wait_until_armed_primary(node)
    node.assert_no_rows_lost()


def test_reset_when_agent_and_guard_are_frozen(node: GuestNode) -> None:
    assert_reset_before_lease_expires(node, "STOP", "WATCHDOG")


def test_primary_arms_softdog(node: GuestNode) -> None:
    node.add_device("softdog")
    node.start()
    wait_until_armed_primary(node)
    node.assert_no_rows_lost()


def test_softdog_resets_when_agent_and_guard_are_killed(node: GuestNode) -> None:
    assert_reset_before_lease_expires(node, "KILL", "RESET")


def test_automatic_mode_continues_without_a_device(node: GuestNode) -> None:
    since = node.log_length()
    node.start("automatic")
    node.wait_until_primary()
    node.wait_for_log(since, "INFO", DEVICE)
    node.assert_writable()
    node.assert_no_rows_lost()


def test_nowayout_device_is_armed_with_a_warning(node: GuestNode) -> None:
    since = node.log_length()
    node.add_device("softdog", "nowayout=1")
    node.wait_until_armed()
    node.wait_for_log(since, "WARNING", "nowayout")


def test_nowayout_device_is_kept_alive_in_maintenance_mode(node: GuestNode) -> None:
    since = node.log_length()
    node.cli("pause --wait")
    node.wait_for_log(since, "ERROR", "nowayout")
    node.assert_survives_device_timeout()
    assert node.device("state") == "active"
    node.assert_writable()
    node.cli("resume --wait")
    node.wait_until_armed()


def test_restarted_agent_takes_over_a_nowayout_device(node: GuestNode) -> None:
    node.terminate()
    since = node.log_length()
    node.start("automatic")
    node.wait_for_log(since, "WARNING", DEVICE)
    node.assert_survives_device_timeout()
    node.wait_until_primary()
    node.assert_writable()


def test_nowayout_device_resets_after_a_graceful_shutdown(node: GuestNode) -> None:
    since, boots = node.log_length(), node.machine.boots
    node.terminate()
    node.wait_for_log(since, "ERROR", DEVICE)
    wait_for("the machine is reset", lambda: node.machine.resets)
    node.machine.wait_for_boot(boots + 1)
