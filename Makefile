# `make up` runs a cluster in the foreground; `make test` and `make test-slow` together run every
# Rust test. Each first installs missing prerequisites (scripts/setup.sh). They share their compiled
# dependencies: the release profile with .cargo/quick.toml, which optimises less to build sooner.
# `make dist` and `make bench` optimise everything.

SHELL := /bin/bash
# A toolchain that set-up has just installed is not on the caller's PATH yet.
export PATH := $(or $(CARGO_HOME),$(HOME)/.cargo)/bin:$(PATH)
CARGO_FLAGS := --release --locked --config .cargo/quick.toml
TEST_FLAGS := $(CARGO_FLAGS) --config .cargo/test.toml --workspace --no-fail-fast
TEST = scripts/test.sh $(if $(ARGS),,--all) $(TEST_FLAGS) $(ARGS)

SIM := scripts/build.sh run $(CARGO_FLAGS) --config .cargo/sim.toml -p chaos-sim --
SEEDS := 100

.PHONY: build up dist test test-slow test-arm test-clients test-dist test-hardware
.PHONY: sim sim-bugs soak bench lint check setup
.DEFAULT_GOAL := up

build: setup
	scripts/build.sh build $(CARGO_FLAGS)

# ARGS go to `enfilade up`: make up ARGS="--processes --s3 0.0.0.0:9000"
up: build
	@exec "$${CARGO_TARGET_DIR:-target}/release/enfilade" up $(ARGS)

# Writes a .deb and a tarball to dist/. For a DPU: make dist TARGET=aarch64-unknown-linux-gnu
dist: setup
	scripts/dist.sh $(TARGET)

# ARGS go to `cargo test`: make test ARGS="--test s3", make test ARGS="--lib path::"
test: setup
	$(TEST)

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

# Runs the tests with the long sequences and seed counts that are too slow for `make test`, then the
# chaos scenarios on real processes: killing every pair of replica holders once and all processes
# ten times; fifty power cuts on a file system that drops unsynced writes; 512 concurrent clients;
# growing and shrinking under load, measuring the impact on clients; gray failures; a faulty tier;
# re-encoding; and ageing. FROM adds a rolling upgrade from an older binary: make soak FROM=/path/to/enfilade
soak: TEST_FLAGS += --config .cargo/soak.toml
soak: setup
	@seed=$${PROPTEST_RNG_SEED:-$$RANDOM}; echo "PROPTEST_RNG_SEED=$$seed"; \
	  ENFILADE_SOAK=1 PROPTEST_RNG_SEED=$$seed $(TEST)
	scripts/build.sh build $(CARGO_FLAGS)
	cargo run $(CARGO_FLAGS) -p chaos -- run enclosure-loss --pairs all
	cargo run $(CARGO_FLAGS) -p chaos -- run power-loss --rounds 10
	cargo run $(CARGO_FLAGS) -p chaos -- run power-cut --cuts 50
	cargo run $(CARGO_FLAGS) -p chaos -- run memory
	cargo run $(CARGO_FLAGS) -p chaos -- run growth
	cargo run $(CARGO_FLAGS) -p chaos -- run pace
	cargo run $(CARGO_FLAGS) -p chaos -- run qos
	cargo run $(CARGO_FLAGS) -p chaos -- run blocked-data-port
	cargo run $(CARGO_FLAGS) -p chaos -- run unreachable-leader
	cargo run $(CARGO_FLAGS) -p chaos -- run isolated-gateway
	cargo run $(CARGO_FLAGS) -p chaos -- run killed-leader
	cargo run $(CARGO_FLAGS) -p chaos -- run stalled-shutdown
	cargo run $(CARGO_FLAGS) -p chaos -- run lost-metadata
	cargo run $(CARGO_FLAGS) -p chaos -- run tiering --rounds 6
	cargo run $(CARGO_FLAGS) -p chaos -- run reencode
	cargo run $(CARGO_FLAGS) -p chaos -- run ageing
	$(if $(FROM),cargo run $(CARGO_FLAGS) -p chaos -- run rolling-upgrade --from "$(FROM)")

# Installs MinIO outside the checkout, and compares the two servers in six processes, in plaintext
# and with TLS. ARGS go to scripts/bench-minio.py: make bench ARGS="--rounds 1 --cases get-10MiB"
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
	@scripts/steady-times.sh
