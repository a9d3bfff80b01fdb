"""Compares the inventory with the configuration of an existing cluster.

The role keeps no record of the values that it has applied, so a difference disappears as soon as
either side is corrected. No result contains a secret.
"""

import ipaddress
import posixpath
import re
import shlex
from datetime import datetime

EVERYWHERE = [ipaddress.ip_network(network) for network in ("0.0.0.0/0", "::/0")]
LOOPBACK = [ipaddress.ip_network(network) for network in ("127.0.0.0/8", "::1")]
DEFAULT_STORE_PORT = 2479
# The variables that `pgherd init` copies to backup.options, besides PGBACKREST_REPO1_*.
PASSPHRASE = {"PGHERD_BACKUP_PASSPHRASE": "repo1-cipher-pass"}
S3_VARIABLES = {
    "AWS_ACCESS_KEY_ID": "repo1-s3-key",
    "AWS_SECRET_ACCESS_KEY": "repo1-s3-key-secret",
    "AWS_REGION": "repo1-s3-region",
    "AWS_ENDPOINT_URL": "repo1-s3-endpoint",
    "AWS_CA_BUNDLE": "repo1-storage-ca-file",
}
# The keys of bootstrap.from_backup.
ORIGIN = {"from_backup": "repository", "from_cluster": "stanza", **{key: key for key in ("to_time", "to_name", "to_lsn", "timeline")}}
KNOWN_OPTIONS = {
    *ORIGIN,
    *("adopt", "allow", "async", "backup", "bin_dir", "data_dir", "database", "host_name", "memory", "port"),
    *("rest_port", "store_dir", "store_port", "to_latest", "tolerate_stalls", "virtual_ip", "without_standby"),
}


def get(tree, key):
    for name in key.split("."):
        tree = tree.get(name) if isinstance(tree, dict) else None
    return tree


def as_list(value):
    return value if isinstance(value, list) else [] if value is None else [value]


def words(value):
    return [word.strip() for item in as_list(value) for word in str(item).split(",")]


def joined(values):
    return ",".join(map(str, dict.fromkeys(values)))


def is_on(value):
    return str(value).lower() in ("true", "on", "yes", "1", "quorum")


def path(value):
    return value and posixpath.normpath(value)


def split_port(address):
    host, port = re.fullmatch(r"(\[.*\]|[^:]*|.*:.*:.*)(?::(\d+))?", str(address)).groups()
    return host.strip("[]"), port and int(port)


def megabytes(size):
    match = re.fullmatch(r"([\d.]+) *([MGT])I?B?", str(size).strip().upper())
    return match and int(float(match[1]) * 1024 ** "MGT".index(match[2]))


def networks(texts):
    """Omits host names."""
    found = []
    for text in texts:
        try:
            found += EVERYWHERE if text == "all" else [ipaddress.ip_network(text, strict=False)]
        except ValueError:
            pass
    return found


def covers(outer, inner):
    def covers_one(network):
        return any(map(network.subnet_of, ipaddress.collapse_addresses(it for it in outer if it.version == network.version)))

    return all(map(covers_one, inner))


def client_rules(file, dynamic):
    """Yields the source of each TCP rule in the order of pg_hba.conf, and whether the rule admits it."""
    for source in as_list(get(dynamic, "postgresql.denied_networks")):
        yield source, False
    for line in as_list(get(file, "postgresql.pg_hba") or get(dynamic, "postgresql.pg_hba")):
        fields = re.findall(r'(?:"[^"]*"|\S)+', line.partition("#")[0])
        if len(fields) < 5 or not fields[0].startswith("host"):
            continue
        kind, databases, roles, source, method = fields[:5]
        if networks([method]) and len(fields) > 5:
            source, method = f"{source}/{method}", fields[5]
        if method != "reject":
            yield source, True
        elif kind in ("host", "hostssl") and "all" in databases.split(",") and roles == "all":
            yield source, False
    for source in as_list(get(dynamic, "postgresql.allowed_networks")):
        yield source, True


def is_same_origin(option, wanted, actual):
    if option == "to_time" and wanted and actual:
        try:
            wanted, actual = (datetime.fromisoformat(re.sub(r" +(?=[+-])", "", re.sub(r" *(UTC|GMT|Z)$", "+00:00", str(it)))) for it in (wanted, actual))
        except ValueError:
            return True
        # Only the host knows its time zone.
        return wanted.tzinfo is None or wanted == actual
    if option == "to_lsn" and wanted and actual:
        return [part.lstrip("0") for part in wanted.upper().split("/")] == [part.lstrip("0") for part in actual.upper().split("/")]
    return path(str(wanted)) == path(str(actual))


class Machine:
    """Each check yields a variable, the cluster's state, and how to change that state."""

    def __init__(self, cluster, file, dynamic, host):
        self.cluster, self.file, self.dynamic, self.host = cluster, file, dynamic, host
        self.options = {name.replace("-", "_"): value for name, value in (cluster.get("options") or {}).items() if value is not False}
        self.pgherd = f"sudo -u postgres pgherd -c {shlex.quote(host['file'])}"
        self.reload = f"run sudo systemctl reload {host['unit']}"
        self.restart = f"run sudo systemctl restart {host['unit']}, on one machine at a time"

    def differences(self):
        yield from self.identity()
        if "postgresql" in self.file:
            for check in (self.database_server, self.memory, self.secrets, self.origin, self.client_networks, self.failover_policy):
                yield from check()
        for name in sorted(self.options.keys() - KNOWN_OPTIONS):
            yield name, "the role cannot compare this option", "remove it from options"

    def compare(self, name, key, actual, wanted, then):
        if actual != wanted:
            change = f"set {key} to {wanted} in" if wanted else f"remove {key} from"
            yield name, f"{key} is {actual or 'not set'}", f"{change} {self.host['file']}, and {then}"

    def compare_if_given(self, name, key, convert, then, default=None):
        """For an option whose default depends on the machine at the time of `pgherd init`."""
        if name in self.options:
            yield from self.compare(name, key, convert(get(self.file, key) or default), convert(self.options[name]), then)

    def edit_config(self, arguments):
        return f"run {self.pgherd} edit-config {arguments} --force"

    def identity(self):
        yield from self.compare("pgherd_site", "site", str(self.file.get("site") or ""), str(self.host["site"] or ""), self.restart)
        move = 'follow "Changing a name, address or port" in docs/operate/managed-store.md'
        host, port = split_port(get(self.file, "restapi.connect_address"))
        wanted_host, own_port = split_port(self.host["address"])
        yield from self.compare("pgherd_address", "the host of each connect_address", host, wanted_host, move)
        if wanted_port := own_port or self.options.get("rest_port"):
            name = "pgherd_address" if own_port else "rest_port"
            yield from self.compare(name, "the port of restapi.listen and connect_address", port, int(wanted_port), move)
        yield from self.compare_if_given("store_port", "store.port", int, move, DEFAULT_STORE_PORT)

    def virtual_ips(self):
        return [ipaddress.ip_interface(entry["address"]) for entry in as_list(self.file.get("virtual_ip"))]

    def database_server(self):
        file, options = self.file, self.options
        if "port" in options:
            port = split_port(get(file, "postgresql.listen"))[1]
            yield from self.compare("port", "the port of postgresql.listen and connect_address", port, int(options["port"]), self.restart)
        yield from self.compare_if_given("bin_dir", "postgresql.bin_dir", path, f"{self.restart}; another major version needs pgherd upgrade instead")
        then = f"move the directory and its state directory while {self.host['unit']} is stopped"
        yield from self.compare_if_given("data_dir", "postgresql.data_dir", path, then)
        then = 'follow "Moving the store to another disk" in docs/operate/managed-store.md'
        yield from self.compare_if_given("store_dir", "store.data_dir", path, then)
        then = f"create that role with the password in the file, and a database that it owns; then {self.reload}"
        yield from self.compare_if_given("database", "postgresql.authentication.application.username", lambda it: it and str(it), then)

        actual, wanted = (sorted(set(words(names))) for names in (get(file, "postgresql.tls.extra_hosts"), options.get("host_name")))
        actual, wanted = (names and f"[{', '.join(names)}]" for names in (actual, wanted))
        yield from self.compare("host_name", "postgresql.tls.extra_hosts", actual, wanted, self.reload)

        actual, wanted = (it and it.rstrip("/") for it in (get(file, "backup.repository"), options.get("backup")))
        yield from self.compare("backup", "backup.repository" if wanted else "the section backup", actual, wanted, self.restart)

        addresses, wanted = self.virtual_ips(), options.get("virtual_ip")
        if not any(wanted in (str(it), str(it.ip), f"{it.ip}/{it.max_prefixlen}") for it in addresses):
            key = "virtual_ip.address" if wanted else "the section virtual_ip"
            yield from self.compare("virtual_ip", key, joined(addresses) or None, wanted, f"{self.restart}; see docs/operate/virtual-ip.md")

    def memory(self):
        if "memory" not in self.options:
            return
        wanted = megabytes(self.options["memory"])
        if not wanted:
            yield "memory", "the value is not a size", "use a size such as 8GB"
            return
        key = "postgresql.default_parameters.shared_buffers"
        actual = get(self.file, key)
        # A joining machine limits itself to its share of the memory.
        shares = [self.host["memory_mb"] // clusters for clusters in range(1, self.host["clusters"] + 1)]
        accepted = {min(wanted, size) // 4 for size in (wanted, *shares)}
        if not accepted & {megabytes(actual), megabytes(get(self.dynamic, "postgresql.parameters.shared_buffers"))}:
            then = f'the other "Memory and WAL settings" of docs/reference/cli.md accordingly; then {self.restart}'
            yield from self.compare("memory", key, actual, f"{wanted // 4}MB", then)

    def secrets(self):
        repository = self.options.get("backup")
        if not repository:
            return
        secrets = self.cluster.get("secrets") or {}
        own = [name for name in secrets if re.match("PGBACKREST_REPO1_(?!(PATH|TYPE|S3_BUCKET)$)", name)]
        variables = {name: name.removeprefix("PGBACKREST_").lower().replace("_", "-") for name in own}
        variables |= PASSPHRASE | (S3_VARIABLES if repository.startswith("s3://") else {})
        for option, name in {option: name for name, option in variables.items() if secrets.get(name) not in (None, "")}.items():
            if str(get(self.file, f"backup.options.{option}")) != str(secrets[name]):
                remedy = f"set it in {self.host['file']}, and {self.reload}"
                if "cipher" in option:
                    remedy += '; only a new repository can have another passphrase, see "Encryption" in docs/operate/backups.md'
                yield name, f"backup.options.{option} has another value", remedy

    def origin(self):
        """Only the first member's file records the origin of the data."""
        if "bootstrap" not in self.file:
            return
        for option, key in ORIGIN.items():
            wanted, actual = self.options.get(option), get(self.file, f"bootstrap.from_backup.{key}")
            if wanted is not None and not is_same_origin(option, wanted, actual):
                yield option, f"the cluster was created with {actual or 'no such option'}", f"create another cluster, or use {self.pgherd} restore"

    def client_networks(self):
        is_adopted = "adopt" in self.options
        wanted = networks(words(self.options.get("allow", None if is_adopted else "all")))
        # `pgherd init` and `pgherd join-token` admit these in any case.
        own = LOOPBACK + networks([*self.host["member_addresses"], *(str(it.ip) for it in self.virtual_ips())])
        admitted, rejected, missing, excess = [], [], [], []
        for source, admits in client_rules(self.file, self.dynamic):
            parsed = networks([source])
            if admits:
                admitted += parsed
                # A host name can stand for any address.
                if source not in ("localhost", "samehost") and not covers(wanted + own + rejected, parsed or EVERYWHERE):
                    excess.append(source)
            else:
                rejected += parsed
                overlaps = [max(it, other, key=lambda network: network.prefixlen) for it in parsed for other in wanted if it.overlaps(other)]
                missing += [network for network in overlaps if not covers(admitted, [network])]
        missing += [network for network in wanted if not covers(admitted, [network])]
        if missing:
            yield "allow", f"pg_hba rejects {joined(missing)}", self.edit_config(f"--allow {joined(missing)}")
        # An adopted server keeps its own rules.
        if excess and not is_adopted:
            # A denied network takes precedence, so it must contain no member and no allowed client.
            if all(networks([source]) and not any(it.overlaps(kept) for it in networks([source]) for kept in wanted + own) for source in excess):
                remedy = self.edit_config(f"--deny {joined(excess)}")
            else:
                place = self.host["file"] if get(self.file, "postgresql.pg_hba") else f"{self.pgherd} edit-config"
                remedy = f"narrow postgresql.pg_hba and allowed_networks with {place}, but keep the loopback and the members' addresses"
            yield "allow", f"pg_hba admits {joined(excess)}", remedy

    def failover_policy(self):
        dynamic, options, members = self.dynamic, self.options, len(self.cluster["members"])
        mode, strict = dynamic.get("synchronous_mode"), dynamic.get("synchronous_mode_strict")
        # A single database becomes synchronous when the second one joins.
        is_synchronous = is_on(mode) or (mode is None and dynamic.get("pgherd_mode_for_databases") == 1)
        if "async" in options and is_synchronous:
            yield "async", "replication is synchronous", self.edit_config("-s synchronous_mode=false")
        if "async" not in options and not is_synchronous and members > 1:
            yield "async", "replication is asynchronous", self.edit_config(f"-s synchronous_mode={'quorum' if members > 2 else 'true'}")

        # A cluster of release 1.x has made no choice, and keeps its mode.
        choice = options.get("without_standby", "wait" if members > 2 and strict is False and "async" not in options else None)
        waits = is_on(strict) or is_on(dynamic.get("pgherd_pending_strict"))
        if choice == "wait" and not waits:
            yield "without_standby", "commits continue without a standby", self.edit_config("-s synchronous_mode_strict=null -s pgherd_pending_strict=true")
        if choice == "continue" and waits:
            yield "without_standby", "commits wait for a standby", self.edit_config("-s synchronous_mode_strict=false -s pgherd_pending_strict=null")
        if choice not in (None, "wait", "continue"):
            yield "without_standby", "the value is invalid", "use wait or continue"

        actual, wanted = dynamic.get("early_failover_timeout"), options.get("tolerate_stalls")
        if float(actual or 0) != float(wanted or 0):
            # The formula of `pgherd init`.
            ttl = -(-(int(wanted or 0) + int(dynamic.get("loop_wait", 10)) + 5) * 10 // 9)
            lease = f" -s ttl={ttl}" if wanted and ttl > int(dynamic.get("ttl", 30)) else ""
            remedy = self.edit_config(f"-s early_failover_timeout={wanted or 'null'}{lease}")
            yield "tolerate_stalls", f"early_failover_timeout is {actual or 'not set'}", remedy


def differences(cluster, file, dynamic, host):
    return [
        f"{file['scope']}, {name}: {state}; hint: {remedy}"
        for name, state, remedy in Machine(cluster, file, dynamic, host).differences()
        if name not in as_list(cluster.get("unmanaged"))
    ]


class FilterModule:
    def filters(self):
        return {"pgherd_differences": differences, "pgherd_host": lambda address: split_port(address)[0]}
