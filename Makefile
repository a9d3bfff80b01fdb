# `make help` lists the targets. tests/README.md describes every test suite and benchmark.
CARGO ?= cargo
SEEDS ?= 20000
SUITE = default
NAME = switchover
FORMAT = deb

SYSTEM_SUITES = busy chaos compat disks hosts kubelets large managed manual monitoring net restore smoke stores upgrade watchdog
SUITES = default release nightly extended slow all contract explore bugs long walk versions packages $(SYSTEM_SUITES)
# Each is a part of one of the suites.
SUITE_ALIASES = alerts api backups drivers image install soak ui
BENCHMARKS = switchover failover handover early idle defaults api etcd outage layouts disturbances slow kubernetes pgbouncer workload \
	stores restore archiver upgrade recovery
FORMATS = deb rpm archive image

# Tests with real servers wait for capacity (crates/testkit/src/capacity.rs), so this is only an
# upper bound.
export RUST_TEST_THREADS ?= $(shell expr 4 \* $$(nproc))

TARGET = $${CARGO_TARGET_DIR:-target}
# PROGRAM packages or tests an existing binary instead of building one.
packaged = "$(or $(PROGRAM),$(TARGET)/dist/pgherd)"
# A release has the binaries for glibc 2.28. PROGRAM and ARM64_PROGRAM replace them; with only PROGRAM,
# it has no arm64 packages.
portable = $(TARGET)/portable/$(1)-unknown-linux-gnu/dist/pgherd
released = "$(or $(PROGRAM),$(call portable,x86_64))"
released_arm64 = $(if $(ARM64_PROGRAM),"$(ARM64_PROGRAM)",$(if $(PROGRAM),,"$(call portable,aarch64)"))
# The system suites test the debug or the release build, or with PACKAGED=1 the binary of the packages.
tested = $(if $(PROGRAM)$(PACKAGED),$(packaged),$(TARGET)/$(1)/pgherd)
built = $(if $(PROGRAM)$(PACKAGED),dist,$(1))
test_env = TMPDIR=$$(sh scripts/test-dir) CARGO="$(CARGO)" $(if $(PROGRAM),PGHERD_TEST_PROGRAM="$(abspath $(PROGRAM))")
# SEEDS if the user set it, otherwise the argument.
seeds_or = $(if $(filter command environment,$(origin SEEDS)),$(SEEDS),$(1))
# The value of a variable, which must be in a list.
choice = $(or $(filter $($(1)),$(2)),$(error unknown $(1) "$($(1))"; use one of: $(2)))

.PHONY: all help build install package release demo docs test bench lint deps clean debug dist portable-x86_64 portable-aarch64

all: build

help: ## list these targets
	@sed -n 's/^\([a-z]*\):.* ## \(.*\)/\1|\2/p' Makefile | awk -F '|' '{ printf "make %-8s %s\n", $$1, $$2 }'
	@printf '\nSUITE:  %s\nNAME:   %s\nFORMAT: %s\n' '$(SUITES)' '$(BENCHMARKS)' '$(FORMATS)'

build: ## build target/release/pgherd
	$(CARGO) build --release --bin pgherd

install: dist ## install the binary, the systemd units, the manual and samples below DESTDIR and PREFIX
	DESTDIR="$(DESTDIR)" PREFIX="$(PREFIX)" sh scripts/install $(packaged)

package: ## build a package in target/packages, or a container image: FORMAT=deb
	@$(MAKE) --no-print-directory $(call choice,FORMAT,$(FORMATS))

release: portable-x86_64 portable-aarch64 ## build all packages for x86-64 and arm64, and signed repositories with KEY=FILE
	CARGO="$(CARGO)" sh scripts/release $(released) $(released_arm64)
	$(if $(KEY),sh scripts/sign-release "$(TARGET)/packages/$$(sh scripts/version)" "$(TARGET)/packages/repository" "$(KEY)",\
		@echo "The packages are not signed. For signed apt and yum repositories, set KEY to the file of an OpenPGP secret key.")

demo: deps debug ## run a three-node cluster on this machine until Ctrl-C
	exec "$(TARGET)/debug/pgherd" demo

docs: ## build the manual as a searchable site in target/manual
	python3 scripts/manual

test: ## run the tests, or another suite: SUITE=release
	@$(MAKE) --no-print-directory test-$(or $(filter $(SUITE),$(SUITE_ALIASES)),$(call choice,SUITE,$(SUITES)))

bench: ## run a benchmark beside Patroni: NAME=outage
	@$(MAKE) --no-print-directory bench-$(call choice,NAME,$(BENCHMARKS))

lint: ## check formatting, lints, types and dependencies
	$(CARGO) fmt --all --check
	$(CARGO) clippy --workspace --all-targets -- -D warnings
	$(CARGO) clippy --package pgherd -- -D warnings # as released: without the feature `simulation`
	sh scripts/lint-scripts
	sh scripts/manifests --check
	sh scripts/test-bugs --check
	python3 scripts/manual
	CARGO="$(CARGO)" sh scripts/lint-dependencies

deps: ## install PostgreSQL, etcd, HAProxy and PgBouncer from Debian's packages
	sh scripts/install-deps

clean: ## remove build output
	$(CARGO) clean

# Naming a small test selects the features of `cargo test --workspace`. That adds three small crates
# and no simulator; without it, `make test` would compile about 60 crates a second time.
debug:
	$(CARGO) build --workspace --bin pgherd --test layers

# A third smaller than the release build, but takes minutes longer to compile.
dist:
	$(if $(PROGRAM),,$(CARGO) build --locked --profile dist --features dist --bin pgherd)

portable-x86_64:
	$(if $(PROGRAM),,CARGO="$(CARGO)" sh scripts/build-portable x86_64)

portable-aarch64:
	$(if $(PROGRAM)$(ARM64_PROGRAM),,CARGO="$(CARGO)" sh scripts/build-portable aarch64)

# Packages. `deb` needs dpkg-dev, `rpm` needs rpmbuild, and `image` needs podman or
# BUILDER="buildah build".
.PHONY: $(FORMATS)

deb rpm archive: dist
	sh scripts/package $@ $(packaged)

image: dist
	BUILDER="$(BUILDER)" sh scripts/image "$$(sh scripts/package deb $(packaged))"

# Test suites: `make test SUITE=x` is `make test-x`. `prepare-x` builds and installs what it needs, so
# that scripts/test-parts can do that before any test runs.
TESTS = $(SUITES) $(SUITE_ALIASES) lint
.PHONY: $(addprefix test-,$(TESTS)) $(addprefix prepare-,$(TESTS)) current-postgres test-binaries old-package

$(addprefix test-,$(TESTS)): test-%: prepare-%
$(addprefix prepare-,default extended slow long versions walk): test-binaries
prepare-contract: deps
$(addprefix prepare-,busy chaos disks hosts kubelets large managed manual net smoke alerts backups drivers): $(call built,debug)
$(addprefix prepare-,compat monitoring restore stores upgrade watchdog api soak ui): $(call built,build)
$(addprefix prepare-,$(SYSTEM_SUITES)): prepare-%:
	sh scripts/test-system $* --install
prepare-hosts prepare-kubelets: old-package
prepare-packages prepare-image: portable-x86_64
prepare-packages: $(if $(filter-out portable,$(PART)),,portable-aarch64)
prepare-packages prepare-image prepare-install:
	sh scripts/install-deps buildah cpio createrepo-c debootstrap dnf dpkg-dev git gnupg iproute2 python3-gpg qemu-user rpm
prepare-lint:
	sh scripts/venv lint
prepare-explore:
	$(CARGO) build --profile explore -p pgherd-sim --features mimalloc --bin explore
# The builds have separate directories, and much of the packaged build uses only one core.
prepare-release: current-postgres
	@$(MAKE) --no-print-directory --jobs=2 portable-x86_64 test-binaries prepare-explore old-package

# The tests of a minor upgrade need a recent release. It must not be installed while a test runs.
prepare-nightly: current-postgres
current-postgres: deps
	$(if $(PGHERD_TEST_UPGRADE),sh scripts/install-deps --current-postgres)

test-binaries: deps
	$(CARGO) test --workspace --no-run

old-package:
	sh scripts/install-deps dpkg-dev
	CARGO="$(CARGO)" sh scripts/old-package 1.0.0
	CARGO="$(CARGO)" sh scripts/old-package

test-default test-extended test-slow: test-%:
	$(test_env) sh scripts/test $*

test-all: test-default
	@$(MAKE) --no-print-directory test-extended test-slow

test-lint: lint

# The release gate and the nightly run. tests/parts.py defines their parts.
selected_parts = $(ONLY) $(addprefix --skip=,$(SKIP))
run_options = $(if $(DEADLINE),--deadline $(DEADLINE)) $(if $(AGAIN),--again)
.PHONY: release-report nightly-report nightly-list

test-release:
	@python3 scripts/test-parts release $(selected_parts) $(run_options) --program $(released)

test-nightly:
	@python3 scripts/test-parts nightly $(selected_parts) $(run_options)

release-report nightly-report: %-report:
	@python3 scripts/test-parts $* $(selected_parts) --report

# For the hosted workflow, which runs each suite in its own job.
nightly-list:
	@python3 scripts/test-parts nightly $(selected_parts) --suites

test-bugs:
	CARGO="$(CARGO)" sh scripts/test-bugs

test-explore:
	$(TARGET)/explore/explore --seeds $(SEEDS) $(if $(FROM),--from $(FROM)) \
		$(if $(STORE),--store $(STORE)) $(if $(OPERATIONS),--operations) $(if $(DISTURBANCES),--disturbances) \
		$(if $(WORKLOAD),--workload) $(if $(OUTAGES),--outages) $(if $(SLOW),--slow)

test-long:
	CARGO="$(CARGO)" SEEDS=$(call seeds_or,200000) sh scripts/test-long

test-walk:
	$(test_env) PGHERD_WALK_LOGS=$(CURDIR)/target/walk PGHERD_WALK_STEPS=$(or $(STEPS),300) \
		PGHERD_WALK_SEEDS="$(call seeds_or,1 2 3 4 5)" \
		$(CARGO) test --workspace --test it -- --nocapture walk::an_operators_year

test-versions:
	CARGO="$(CARGO)" sh scripts/test-versions

package_test_debian = sh tests/packages/debian $(released)
package_test_portable = sh tests/packages/portable $(released) $(released_arm64)
package_test_image = sh tests/packages/image $(released)
package_test_install = CARGO="$(CARGO)" sh tests/packages/cargo-install
PACKAGE_PARTS = portable debian image install

test-packages:
	$(foreach part,$(if $(PART),$(call choice,PART,$(PACKAGE_PARTS)),$(PACKAGE_PARTS)),$(package_test_$(part)) &&) true

test-image test-install: test-%:
	$(package_test_$*)

$(addprefix test-,busy disks hosts kubelets large managed manual alerts backups drivers): test-%:
	$(test_env) sh scripts/test-system $* --program $(call tested,debug)

test-monitoring test-api test-ui: test-%:
	$(test_env) sh scripts/test-system $* --program $(call tested,release)

test-net: test-%:
	sh scripts/test-system $* --program $(call tested,debug)

# The limits of the soak test apply to an optimized binary.
prepare-chaos: $(if $(filter soak,$(PART)),$(call built,build))
test-chaos test-soak: test-%:
	$(test_env) sh scripts/test-system $* --program $(call tested,$(if $(filter soak,$* $(PART)),release,debug)) \
		$(if $(MINUTES),--minutes $(MINUTES)) $(if $(SEED),--seed $(SEED)) \
		$(if $(INIT),--init $(INIT)) $(if $(DATABASES),--databases $(DATABASES)) $(if $(PROFILE),--profile $(PROFILE)) \
		$(if $(MODE),--mode $(MODE)) $(if $(STORE),--store $(STORE)) $(if $(LOAD),--load $(LOAD))

# This selection has the features of `cargo test --workspace`, so nothing is compiled twice.
test-contract:
	consul=$$(sh scripts/fetch-store consul) && apiserver=$$(sh scripts/fetch-store kube-apiserver) && \
		zookeeper=$$(sh scripts/fetch-store zookeeper) && \
		$(test_env) PGHERD_TEST_CONSUL="$$consul" PGHERD_TEST_KUBE_APISERVER="$$apiserver" PGHERD_TEST_ZOOKEEPER="$$zookeeper" \
		$(CARGO) test --workspace --test adapters -- --ignored real_consul:: real_kubernetes:: real_zookeeper::

test-smoke: $(if $(PART),,test-contract)
	$(test_env) sh scripts/test-system smoke --program $(call tested,debug)

test-stores: $(if $(PART),,test-contract)
	$(test_env) sh scripts/test-system stores --program $(call tested,release)

test-compat test-restore test-upgrade test-watchdog: test-%:
	sh scripts/test-system $* --program $(call tested,release)

# Benchmarks: `make bench NAME=x` is `make bench-x`. They measure the packaged binary.
.PHONY: $(addprefix bench-,$(BENCHMARKS))

$(addprefix bench-,$(BENCHMARKS)): deps dist

bench-failover:
	sh bench/run

bench-handover:
	sh bench/run --only switchover,loaded,restart,crash,crash_move

bench-early:
	sh bench/run --only early_death --rounds $(or $(ROUNDS),10)

# The systemd unit sets this variable.
bench-idle:
	MALLOC_ARENA_MAX=1 sh bench/run --only idle

bench-api bench-defaults bench-disturbances bench-etcd bench-layouts bench-slow bench-switchover bench-workload: bench-%:
	PROGRAM=$*.py sh bench/run

bench-kubernetes:
	PGHERD_TEST_WRITES_WITHIN_S=5 sh scripts/test-system kubelets --program $(packaged)

# These use the clusters of a test suite.
bench-stores:
	$(test_env) PART=failover_time sh scripts/test-system stores --program $(packaged)

bench-restore:
	PART=overhead sh scripts/test-system restore --program $(packaged)

bench-archiver:
	PART=archiver_rate sh scripts/test-system restore --program $(packaged)

bench-upgrade:
	PART=pause sh scripts/test-system upgrade --program $(packaged)

bench-outage bench-recovery: bench-%:
	PROGRAM=$*/main.py sh bench/run

bench-pgbouncer:
	$(test_env) PGHERD_TEST_SWITCHOVERS=$(or $(SWITCHOVERS),20) \
		PGHERD_TEST_RESTARTS=$(or $(RESTARTS),5) PGHERD_TEST_LONGEST_WAIT_MS=1000 \
		PGHERD_TEST_PROGRAM=$$(realpath $(TARGET)/dist/pgherd) \
		$(CARGO) test --test it -- --ignored --nocapture --test-threads 1 pgbouncer::measured

# Short aliases.
.PHONY: chaos compat explore walk outage

chaos compat explore walk: %: test-%
outage: bench-outage
