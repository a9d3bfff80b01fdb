"""scripts/repository with empty packages. The suite `packages` installs the real ones."""

import os
import subprocess

import pytest

from harness.paths import REPOSITORY

pytestmark = pytest.mark.smoke

PASSPHRASE = "two words"


def run(*command, check=True, **variables):
    result = subprocess.run(command, env=os.environ | {"LC_ALL": "C"} | variables, capture_output=True, text=True, timeout=120, check=False)
    assert (result.returncode == 0) == check, result.stdout + result.stderr
    return result.stdout + result.stderr


@pytest.fixture(scope="module")
def keys(tmp_path_factory):
    directory = tmp_path_factory.mktemp("keys")
    run("sh", REPOSITORY / "tests/packages/new-key", directory / "key", KEY_PASSPHRASE=PASSPHRASE)
    run("sh", REPOSITORY / "tests/packages/new-key", directory / "other")
    return directory


def new_deb(directory, version, architecture):
    tree = directory / f"{version}-{architecture}"
    (tree / "DEBIAN").mkdir(parents=True)
    (tree / "DEBIAN/control").write_text(f"Package: pgherd\nVersion: {version}\nArchitecture: {architecture}\nMaintainer: none\nDescription: none\n")
    run("dpkg-deb", "--nocheck", "--build", tree, f"{tree}.deb")
    return f"{tree}.deb"


def publish(directory, key, *packages, passphrase=PASSPHRASE, check=True):
    return run("sh", REPOSITORY / "scripts/repository", directory / "repository", key, *packages, check=check, KEY_PASSPHRASE=passphrase)


def apt_config(directory, public_key, architecture):
    """An apt that reads nothing of the host's configuration and state."""
    root = directory / f"apt-{public_key.name}-{architecture}"
    for path in ("etc/apt", "var/lib/apt/lists/partial", "var/cache/apt"):
        (root / path).mkdir(parents=True)
    (root / "etc/apt/sources.list").write_text(f"deb [signed-by={root}/key.asc] file:{directory}/repository/apt stable main\n")
    (root / "key.asc").write_bytes(public_key.read_bytes())
    (root / "apt.conf").write_text(f'Dir "{root}"; Dir::State::status "/dev/null"; APT::Architecture "{architecture}"; APT::Sandbox::User "root";\n')
    return str(root / "apt.conf")


def test_apt_finds_every_version_of_its_architecture_only_with_the_right_key(tmp_path, keys):
    publish(tmp_path, keys / "key", new_deb(tmp_path, "1", "amd64"))
    publish(tmp_path, keys / "key", new_deb(tmp_path, "2", "amd64"), new_deb(tmp_path, "3", "arm64"))
    for architecture, versions in {"amd64": ["2", "1"], "arm64": ["3"]}.items():
        config = apt_config(tmp_path, tmp_path / "repository/pgherd.asc", architecture)
        run("apt-get", "update", APT_CONFIG=config)
        assert [line.split()[2] for line in run("apt-cache", "madison", "pgherd", APT_CONFIG=config).splitlines()] == versions
    assert "is not signed" in run("apt-get", "update", check=False, APT_CONFIG=apt_config(tmp_path, keys / "other.public", "amd64"))


def test_rpms_and_their_metadata_are_signed(tmp_path, keys):
    run("sh", REPOSITORY / "tests/packages/stand-in-rpms", tmp_path)
    unsigned = (tmp_path / "patroni.rpm").read_bytes()
    publish(tmp_path, keys / "key", tmp_path / "patroni.rpm")
    assert (tmp_path / "patroni.rpm").read_bytes() == unsigned

    key, yum = tmp_path / "repository/pgherd.asc", tmp_path / "repository/yum"
    (package,) = yum.glob("*.rpm")
    rpmkeys = ("rpmkeys", "--dbpath", tmp_path / "database")
    run(*rpmkeys, "--checksig", package, check=False)
    run(*rpmkeys, "--import", key)
    assert "signatures OK" in run(*rpmkeys, "--checksig", package)
    run("gpg", "--homedir", tmp_path, "--dearmor", "--output", tmp_path / "key.gpg", key)
    run("gpgv", "--keyring", tmp_path / "key.gpg", yum / "repodata/repomd.xml.asc", yum / "repodata/repomd.xml")


@pytest.mark.parametrize(("key", "message"), [("key", "set KEY_PASSPHRASE"), ("key.public", "exactly one secret key"), ("missing", "could not import")])
def test_an_unusable_key_writes_nothing(tmp_path, keys, key, message):
    assert message in publish(tmp_path, keys / key, new_deb(tmp_path, "1", "amd64"), passphrase="wrong", check=False)
    assert not (tmp_path / "repository").exists()
