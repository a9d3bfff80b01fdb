# `make test` and `make test-all` test it; `make demo` shows a cluster at work. Neither needs root once the packages are there.
CARGO ?= cargo
SEEDS ?= 20000
# tests with real servers wait more than they compute
export RUST_TEST_THREADS ?= $(shell expr 4 \* $$(nproc))

.PHONY: all build dist install deb rpm archive image test-packages test-image deps test test-all test-long walk test-net test-disks chaos test-watchdog test-versions test-api test-alerts test-ui test-manual test-backups explore demo bench bench-handover bench-early bench-idle bench-api bench-etcd bench-pgbouncer outage compat lint clean

all: build

build:
	$(CARGO) build --release --bin pgherd

# The program for packages: it is a third smaller than that of `make build`, and takes minutes longer to compile. PROGRAM names another one.
TARGET = $${CARGO_TARGET_DIR:-target}
packaged = "$(or $(PROGRAM),$(TARGET)/dist/pgherd)"
dist:
	$(if $(PROGRAM),,$(CARGO) build --profile dist --features dist --bin pgherd)

# Program, unit, man pages, completions, manual and samples below $(DESTDIR)$(PREFIX); the sample settings into $(DESTDIR)/etc/pgherd.
install: dist
	DESTDIR="$(DESTDIR)" PREFIX="$(PREFIX)" sh scripts/install $(packaged)

# A package, or an archive to unpack into /usr/local, below target/packages. `make deb` needs dpkg-dev, `make rpm` rpmbuild (Debian's package rpm).
deb rpm archive: dist
	sh scripts/package $@ $(packaged)

# An image whose containers are nodes, configured by environment variables; needs podman, or `BUILDER="buildah build"`.
image: dist
	BUILDER="$(BUILDER)" sh scripts/image "$$(sh scripts/package deb $(packaged))"

# The packages, installed into new systems of Debian 12 and 13, and purged. Root; needs debootstrap and rpmbuild, and installs them.
test-packages: dist
	sh scripts/install-deps cpio debootstrap dpkg-dev rpm
	sh tests/packages/run $(packaged)

# The image, built by buildah on a new system of Debian 13, and a node in it. Root; needs etcd, and installs buildah and debootstrap.
test-image: dist
	sh scripts/install-deps buildah debootstrap dpkg-dev
	sh tests/packages/image $(packaged)

deps:
	sh scripts/install-deps

# All that a change may break at once: fencing, handover, synchronous replication, and most of the rest.
test: deps
	TMPDIR=$$(sh scripts/test-dir) CARGO="$(CARGO)" sh scripts/test

# The same, then what takes long: rare features, settings files as people write them, garbage in etcd, an operator's year, and the simulator.
test-all: test
	TMPDIR=$$(sh scripts/test-dir) $(CARGO) test --workspace -- --ignored --skip longest:: --skip measured::
	$(MAKE) --no-print-directory explore

# What depends on order, again and again: `TIMES` (10) times, a logical consumer through `SWITCHOVERS` (20) and `DEATHS` (5), early
# failovers through `EARLY_DEATHS` (10) in each mode, `CALM_S` (300) seconds without any, then `SEEDS` (200000) histories; about 80 minutes.
test-long: deps
	CARGO="$(CARGO)" SEEDS=$(if $(filter command environment,$(origin SEEDS)),$(SEEDS),200000) sh scripts/test-long

# An operator's year: `STEPS` (300) ordinary operations on three or five real nodes, drawn from each of `SEEDS` (1 to 5), some of them
# at the same time; some fifteen minutes a seed. The logs of a walk that fails are in target/walk.
walk: deps
	TMPDIR=$$(sh scripts/test-dir) PGHERD_WALK_LOGS=$(CURDIR)/target/walk PGHERD_WALK_STEPS=$(or $(STEPS),300) \
		PGHERD_WALK_SEEDS="$(if $(filter command environment,$(origin SEEDS)),$(SEEDS),1 2 3 4 5)" \
		$(CARGO) test --test it -- --ignored --nocapture walk::an_operators_year

# The network between nodes, and between them and members of etcd, is cut, in network namespaces of this machine: needs root, `ip`
# and `ss`; fifteen to twenty minutes. Clients of libpq and JDBC go along: it installs Java. `PART=addresses` runs one part.
test-net:
	sh scripts/install-deps default-jdk-headless libpostgresql-jdbc-java
	$(CARGO) build --bin pgherd
	sh tests/net/run --program $${CARGO_TARGET_DIR:-target}/debug/pgherd $(if $(PART),--only $(PART))

# The disks of three nodes, which are loop devices, are filled and frozen; about five minutes. Root.
test-disks: deps
	sh scripts/install-deps python3-psycopg2
	$(CARGO) build --bin pgherd
	TMPDIR=$$(sh scripts/test-dir) sh tests/disks/run --program $${CARGO_TARGET_DIR:-target}/debug/pgherd

# A virtual machine with watchdog devices, from Debian's packages, which it fetches but does not install: amd64; ten to fifteen minutes.
test-watchdog: deps build
	sh tests/watchdog/run --program $${CARGO_TARGET_DIR:-target}/release/pgherd

# The tests of the etcd client with etcd 3.5, and of whole nodes with PostgreSQL 13 to 19 (`VERSIONS`), which it fetches. 13, 14 and 16 need
# micromamba.
test-versions: deps
	CARGO="$(CARGO)" sh scripts/test-versions

# The REST API, called as its own description says, with schemathesis from PyPI; about five minutes.
test-api: deps build
	sh tests/api/run

# The alert rules, with series of each failure and of a switchover, and the queries of the dashboard. Then Prometheus watches a cluster on
# which each failure is made; about eight minutes. Installs Debian's prometheus and python3-psycopg2.
test-alerts:
	sh scripts/install-deps prometheus python3-psycopg2
	promtool check config config/prometheus/prometheus.yml
	promtool test rules tests/alerts/rules_test.yml
	python3 tests/alerts/dashboard | promtool check rules /dev/stdin
	$(CARGO) build --bin pgherd
	TMPDIR=$$(sh scripts/test-dir) sh tests/alerts/run --program $${CARGO_TARGET_DIR:-target}/debug/pgherd

# The page in Debian's Chromium, headless: a failover is watched on it; about two minutes. Root, unless Chromium is there.
test-ui: deps build
	sh tests/ui/run

# The manual, typed on three servers that are namespaces of this machine: from the README to a switchover. Root; about two minutes.
test-manual: deps
	$(CARGO) build --bin pgherd
	sh tests/manual/run --program $${CARGO_TARGET_DIR:-target}/debug/pgherd

# The page about backups, typed in the same way, with Debian's pgBackRest and with its Barman. Root; about six minutes.
test-backups:
	sh scripts/install-deps pgbackrest barman
	$(CARGO) build --bin pgherd
	sh tests/manual/run --program $${CARGO_TARGET_DIR:-target}/debug/pgherd --backups

# The simulator over many seeds; prints what happened and fails if something never did.
explore:
	$(CARGO) run -q -p pgherd-sim --bin explore -- --seeds $(SEEDS)

# Random faults on real nodes in network namespaces for `MINUTES` (5), drawn from `SEED`, in a `MODE`: synchronous, asynchronous, strict or quorum.
# Fails at two primaries, a lost commit in a synchronous mode, or a cluster that needs help; logs are in target/chaos then. Root.
chaos: deps
	$(CARGO) build --bin pgherd
	TMPDIR=$$(sh scripts/test-dir) sh tests/chaos/run --program $${CARGO_TARGET_DIR:-target}/debug/pgherd \
		$(if $(MINUTES),--minutes $(MINUTES)) $(if $(SEED),--seed $(SEED)) $(if $(MODE),--mode $(MODE))

# Compiled as for the tests: it needs no optimisation, which takes most of the time of `make build`.
demo: deps
	$(CARGO) build --bin pgherd
	sh scripts/demo

# Interruptions and starts, beside Patroni; 20 to 25 minutes. `sh bench/run --save` writes it into docs/reference/performance.md.
bench: deps build
	sh bench/run

# Only how long writes are interrupted.
bench-handover: deps build
	sh bench/run --only switchover,loaded,restart,crash,crash_move

# How long writes are interrupted when the primary's node is lost, with early failovers and the default lease: `ROUNDS` (10), one of them with
# Patroni, too; about a quarter of an hour.
bench-early: deps build
	sh bench/run --only early_death --rounds $(or $(ROUNDS),10)

# Processor time and memory of idle agents beside Patroni's, with the program for packages and the environment of its unit; six minutes.
bench-idle: deps dist
	MALLOC_ARENA_MAX=1 sh bench/run --only idle --pgherd $(packaged)

# The REST API beside Patroni's; about 14 minutes, and needs `ab`. `PROGRAM=api.py sh bench/run --save` writes the page, too.
bench-api: deps build
	PROGRAM=api.py sh bench/run

# What etcd has to do, beside Patroni; about 15 minutes. `PROGRAM=etcd.py sh bench/run --save` writes the page, too.
bench-etcd: deps build
	PROGRAM=etcd.py sh bench/run

# Outages of every kind, beside Patroni: how long clients cannot write, and what is lost; about 45 minutes. Root: it makes network namespaces
# and disks. `PROGRAM=outage/main.py sh bench/run --save` writes the page, too; `--only switchover,node --rounds 1 --alone` makes it short.
outage: deps build
	PROGRAM=outage/main.py sh bench/run

# `pgbench` with 50 clients through two PgBouncers: `SWITCHOVERS` (20) and `RESTARTS` (5), then a few without the section `pgbouncer`, and
# pauses whose reason is gone. Fails at an error, or if a client waits for longer than a second; five minutes beside `make build`.
bench-pgbouncer: deps build
	TMPDIR=$$(sh scripts/test-dir) PGHERD_TEST_SWITCHOVERS=$(or $(SWITCHOVERS),20) PGHERD_TEST_RESTARTS=$(or $(RESTARTS),5) \
		PGHERD_TEST_LONGEST_WAIT_MS=1000 PGHERD_TEST_PROGRAM=$$(realpath $${CARGO_TARGET_DIR:-target}/release/pgherd) \
		$(CARGO) test --test it -- --ignored --nocapture --test-threads 1 pgbouncer::measured

# One pgherd and two members of Patroni (from PyPI) through the life of a cluster; about 14 minutes.
compat: deps build
	sh tests/compat/run --pgherd $${CARGO_TARGET_DIR:-target}/release/pgherd

lint:
	$(CARGO) fmt --all --check
	$(CARGO) clippy --workspace --all-targets -- -D warnings
	RUSTDOCFLAGS="-D warnings" $(CARGO) doc --workspace --no-deps
	sh scripts/lint-scripts

clean:
	$(CARGO) clean
