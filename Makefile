# `make up` runs a cluster in the foreground; `make test` and `make test-slow` together run every
# Rust test. Each first installs missing prerequisites (scripts/setup.sh). They share their compiled
# dependencies: the release profile with .cargo/quick.toml, which optimises less to build sooner.
# `make dist` and `make bench` optimise everything.

SHELL := /bin/bash
# A toolchain that set-up has just installed is not on the caller's PATH yet.
export PATH := $(or $(CARGO_HOME),$(HOME)/.cargo)/bin:$(PATH)
CARGO_FLAGS := --release --locked --config .cargo/quick.toml
TEST_FLAGS := $(CARGO_FLAGS) --config .cargo/test.toml --workspace --no-fail-fast
SIM_FLAGS := $(CARGO_FLAGS) --config .cargo/sim.toml -p chaos-sim

SIM := scripts/build.sh run $(SIM_FLAGS) --
SEEDS := 100

.PHONY: build up monitor dist test test-slow test-arm test-clients test-dist test-hardware
.PHONY: sim sim-bugs soak bench lint check setup
.DEFAULT_GOAL := up

build: setup
	scripts/build.sh build $(CARGO_FLAGS)

# ARGS go to `enfilade up`: make up ARGS="--processes --s3 0.0.0.0:9000"
up: build
	@exec "$${CARGO_TARGET_DIR:-target}/release/enfilade" up $(ARGS)

# Runs Prometheus and Grafana for the running cluster. ARGS go to `enfilade monitoring`:
# make monitor ARGS="--admin https://jbof1.example.com:9001"
monitor: build
	@exec scripts/monitor.sh "$${CARGO_TARGET_DIR:-target}/release/enfilade" $(ARGS)

# Writes a .deb and a tarball to dist/. For a DPU: make dist TARGET=aarch64-unknown-linux-gnu
dist: setup
	scripts/dist.sh $(TARGET)

# tests/suites.txt divides the tests between these two. ARGS go to `cargo test`, and choose among all
# tests: make test ARGS="--test s3", make test ARGS="--lib path::"
test test-slow: setup
	scripts/test.sh $(if $(ARGS),,--suite $@) $(TEST_FLAGS) $(ARGS)

# Installs real S3 clients and Vault outside the checkout, and tests them against `enfilade up`.
# ARGS go to pytest: make test-clients ARGS="-k parquet"
test-clients: build
	scripts/test-clients.sh "$${CARGO_TARGET_DIR:-target}/release/enfilade" $(ARGS)

# Tests the output of `make dist`, and `cargo install` of the last commit, which compiles RocksDB
# again. The tests of the .deb need root.
test-dist: setup
	scripts/dist.sh
	scripts/test-dist.sh

# Cross-builds as `make dist` does, and tests the ARM binary under qemu-user on data written by the
# x86-64 binary. To use finished binaries: make test-arm ENFILADE=PATH ARM_ENFILADE=PATH
test-arm: setup
	scripts/test-arm.sh $(ARGS)

# Tests the .deb on emulated NVMe drives and fabrics, and the ARM binary on an ARM kernel, in QEMU.
# It takes the same variables as test-arm. ARGS go to pytest: make test-hardware ARGS="-k reset"
test-hardware: setup
	scripts/test-hardware.sh $(ARGS)

# Simulates whole clusters: make sim SEEDS=1000. To replay one seed: make sim SEED=7
sim: setup
	$(SIM) $(if $(SEED),replay $(SEED),run $(SEEDS)) $(ARGS)

# Shows that the simulation catches each injected bug, or those in ARGS.
sim-bugs: setup
	$(SIM) bugs $(ARGS)

# Runs the stages in scripts/soak-stages.sh that have not passed on this tree. ARGS go to
# scripts/soak.sh: make soak ARGS=--list, make soak ARGS="growth sim". SEED chooses other seeds, and
# FROM adds a rolling upgrade from an older binary: make soak FROM=/path/to/enfilade
soak: setup
	@CARGO_FLAGS="$(CARGO_FLAGS)" TEST_FLAGS="$(TEST_FLAGS)" SIM_FLAGS="$(SIM_FLAGS)" \
	  scripts/soak.sh $(ARGS)

# Installs MinIO outside the checkout, and compares the two servers in six processes, in plaintext
# and with TLS, and Enfilade with this machine's floor. ARGS go to scripts/bench-minio.py:
#   make bench ARGS="--only tls --cases get-10MiB"   one case
#   make bench ARGS="--baseline PATH"                against another enfilade instead of MinIO
#   make bench ARGS="--split --top 15"               where the CPU time goes; needs perf
# To use a finished binary: make bench ENFILADE=PATH
bench: setup
	scripts/bench.sh $(ARGS)

# The format check, the script lints and clippy, as the gate runs them.
lint:
	@.ci/run --lint

# Everything that the gate checks.
check:
	@.ci/run

setup:
	@scripts/setup.sh
	@scripts/claim-build.sh
