import shutil
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from .cluster import IMAGE, Hosts, Release, run

# Its Containerfile and manifests must remain upgradable.
VERSION_1_0 = "94440b06"
# The first release with a chart.
VERSION_1_1 = "95a36495"


def build_images(cache: Path, home: Path, program: Path) -> None:
    """The image `1`, and `0` from the Containerfile of version 1.0, have the binary under test. `1.1` is that release."""
    run("strip", "-o", home / "pgherd", program)
    package = run("sh", "scripts/package", "deb", home / "pgherd", CARGO_TARGET_DIR=home, DPKG_DEB_COMPRESSOR_TYPE="none")
    run("sh", "-c", f"git archive --prefix=old/ {VERSION_1_0} config scripts/image | tar -xC {home}")
    run("sh", "-c", f"git archive --prefix=1.1/ {VERSION_1_1} config scripts/image | tar -xC {home}")
    images = {
        "0": (home / "old/scripts/image", package),
        "1": ("scripts/image", package),
        "1.1": (home / "1.1/scripts/image", run("sh", "scripts/old-package", "1.1.0")),
    }
    buildah = f"unshare --mount buildah --root {cache}/layers --runroot {cache}/run --storage-driver overlay"
    if "localhost/debian" not in run(*buildah.split(), "images"):
        run("sh", "-ec", f"new=$({buildah} from scratch); {buildah} add $new {cache}/base /; {buildah} commit --rm $new localhost/debian")
    for tag, (script, deb) in images.items():
        options = ["--layers", "--isolation=chroot", "--build-arg=BASE=localhost/debian", f"--tag={IMAGE}:{tag}"]
        run("sh", script, deb, *options, BUILDER=f"{buildah} build")
        run(*buildah.split(), "push", "--disable-compression", f"{IMAGE}:{tag}", f"oci-archive:{home}/images/{tag}.tar:{IMAGE}:{tag}")
    run(*buildah.split(), "rmi", "--prune")


@pytest.fixture(scope="session")
def hosts(program: Path) -> Iterator[Hosts]:
    if not Path("/sys/fs/cgroup/memory").is_dir():
        pytest.fail("this host cannot run the kubelets, which need cgroup v1; boot it with systemd.unified_cgroup_hierarchy=0")
    cache = Path(run("sh", "scripts/download-dir")) / "kubernetes"
    Hosts(cache)("image")
    # The nodes' file systems are too large for memory.
    hosts = Hosts(Path(tempfile.mkdtemp(prefix="run-", dir=cache)))
    try:
        for name in ("tools", "system", "shared"):
            (hosts.home / name).symlink_to(cache / name)
        shutil.copytree(cache / "images", hosts.home / "images")
        build_images(cache, hosts.home, program)
        hosts("up")
        for number in (1, 2, 3):
            hosts("run", f"node{number}", "ctr", "--namespace=k8s.io", "images", "tag", f"{IMAGE}:1", f"{IMAGE}:2")
        yield hosts
    finally:
        hosts("down")
        shutil.rmtree(hosts.home)


@pytest.fixture(scope="class")
def release(request: pytest.FixtureRequest, hosts: Hosts, class_dir: Path) -> Iterator[Release]:
    release, namespace = Release(hosts, class_dir), request.node.name.lower()
    release.sh(f"kubectl create namespace {namespace}; kubectl config set-context --current --namespace {namespace}")
    yield release
    release.sh("kubectl describe pods >pods.log; kubectl logs -l cluster-name=demo --tail=-1 --prefix --ignore-errors >members.log || true")
    release.sh(f"kubectl delete sts --all --cascade=foreground --timeout=180s; kubectl delete namespace {namespace} --wait=false")
