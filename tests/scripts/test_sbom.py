"""scripts/sbom lists what a release links, and nothing else from Cargo.lock."""

import json
import subprocess
import sys

import pytest

from harness.paths import REPOSITORY

pytestmark = pytest.mark.smoke


def test_the_sbom_has_the_linked_crates_with_licenses_and_checksums():
    document = json.loads(subprocess.check_output([sys.executable, REPOSITORY / "scripts/sbom"], timeout=300))
    components = {it["name"]: it for it in document["components"]}
    assert document["metadata"]["component"]["name"] == "pgherd"
    assert {"licenses", "hashes", "purl"} <= components["rustls"].keys()
    assert not {"pgherd-sim", "proptest", "windows-sys"} & components.keys()
