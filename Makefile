# Each target first installs what it needs (see .ci/prepare). `make help` lists all targets.
#
# Variables:
#   KVORUM_CACHE       cache shared by all checkouts, mainly the compiled RocksDB (default ~/.cache/kvorum)
#   CARGO_TARGET_DIR   cargo's build directory (default $KVORUM_CACHE/target)
#   KVORUM_DATA        data directory of `make run` and `make cluster` (default ./kvorum-data)
#   PART               the part of `make test-full` to run; without it, all parts that lack a current pass run
#   MINUTES            the time that `make test-full` may take without PART
#   SEEDS              number of seeds for `make sim`
#   TARGET, SECONDS    decoder to test with `make fuzz`, and duration
#   ROCKSDB_LIB_DIR    a folder with a compiled RocksDB, to use instead of compiling it
#   KVORUM_PGO         `off` builds `make dist`, `make deb`, the benchmarks and `make failover` without profile-guided optimization
#   FLAGS              additional flags for `make run`, for the test runner in the test targets, or for
#                      `bench` in `make bench` and `make bench-features`; the number of rounds for `make failover`

ifneq ($(shell uname -s),Linux)
$(error Kvorum builds only on Linux. On other systems, run it in containers: docker compose up -d --build)
endif

SHELL := bash
.SHELLFLAGS := -euo pipefail -c
.ONESHELL:
.SILENT:
.DEFAULT_GOAL := help
.PHONY: help build run cluster demo test-unit test test-e2e test-interop test-parts test-full release-candidate release-check lint book doc fuzz bench bench-features torture soak failover sim sim-faults dist deb

KVORUM_DATA ?= ./kvorum-data
FLAGS ?=
SEEDS ?= 1000
TARGET ?= http
SECONDS ?= 60

help:
	echo 'make build         build kvorum and kvorumctl with optimization, and print their folder'
	echo 'make run           build, and start one member on 127.0.0.1:2379 (peers: 2380) with its data in $(KVORUM_DATA)'
	echo 'make demo          build, and start three temporary members with sample data and the console'
	echo 'make cluster       build, and start three members on 127.0.0.1, ports 2379, 22379 and 32379; Ctrl-C stops them'
	echo 'make test-unit     run the tests of the crates; works on any Linux, and needs no other program'
	echo 'make test          run the tests for every change: crates, simulator, and the README with real clusters'
	echo 'make test-e2e      run the other tests with real clusters that need only our own programs'
	echo 'make test-interop  run the quick tests that need etcd, MinIO, Chromium, other programs or root (Debian 12)'
	echo 'make test-full     run the long tests part by part, or only PART=NAME; it resumes, and keeps to MINUTES=N'
	echo 'make test-parts    list those parts'
	echo 'make release-check check that each part has passed since make release-candidate'
	echo 'make lint          check formatting, lints, the manual and, if cargo-deny is installed, licences and advisories'
	echo 'make book          build the manual as web pages with search, and print their path'
	echo 'make doc           build the documentation of the crates; a warning is an error'
	echo 'make dist          build a tarball with the programs, manual pages and completions'
	echo 'make deb           build a Debian package with systemd unit, manual pages and completions; needs cargo-deb'
	echo
	echo 'make sim           run the cluster simulator with SEEDS=$(SEEDS) seeds (make test runs 200)'
	echo 'make sim-faults    plant known faults in the simulator, and show which seed finds each'
	echo 'make torture       repeat the tests with random faults at greater length, which takes hours'
	echo 'make soak          search for cycles of requests whose cost keeps growing, and for crowds that kill a member'
	echo 'make fuzz          search for inputs that break a decoder: TARGET=$(TARGET) SECONDS=$(SECONDS)'
	echo 'make bench         compare Kvorum with etcd under the same load'
	echo 'make bench-features  run each feature beside etcd, compare the answers, and print the worst line first'
	echo 'make failover      measure how long writes stop when the leader fails, compared with etcd'
	echo
	echo 'The first run installs what is missing, and compiles RocksDB. The variables are explained at the top of the Makefile.'

build:
	settings="$$(.ci/prepare build)"; eval "$$settings"
	.ci/build kvorum kvorumctl
	echo "build: kvorum and kvorumctl are in $$CARGO_TARGET_DIR/release"

run:
	settings="$$(.ci/prepare build)"; eval "$$settings"
	.ci/build kvorum
	exec "$$CARGO_TARGET_DIR/release/kvorum" --data-dir '$(KVORUM_DATA)' \
	  --listen-client-urls http://127.0.0.1:2379 --advertise-client-urls http://127.0.0.1:2379 \
	  --listen-peer-urls http://127.0.0.1:2380 --initial-advertise-peer-urls http://127.0.0.1:2380 \
	  --initial-cluster default=http://127.0.0.1:2380 $(FLAGS)

cluster demo:
	settings="$$(.ci/prepare build)"; eval "$$settings"
	.ci/build kvorum
	exec "$$CARGO_TARGET_DIR/release/kvorum" demo $(if $(filter cluster,$@),--data-dir '$(KVORUM_DATA)/cluster')

dist:
	.ci/package tar

deb:
	.ci/package deb

test-unit:
	.ci/test unit $(FLAGS)

test:
	.ci/test quick $(FLAGS)

test-e2e:
	.ci/test e2e $(FLAGS)

test-interop:
	.ci/test interop $(FLAGS)

PARTS := models storage storage-xfs faults recovery sites standby links overload queues memory soak week proxies migration upgrades \
  clients maintenance monitoring kubernetes kubelet compose compose-machines compose-memory systemd

test-parts:
	echo $(PARTS)

test-full:
	PARTS='$(PARTS)' .ci/full run '$(PART)' $(FLAGS)

release-candidate release-check:
	PARTS='$(PARTS)' .ci/full $(@:release-%=%)

sim:
	SEEDS='$(SEEDS)' .ci/test all --profile endless --test sim --no-capture no_seed_breaks_an_invariant

sim-faults:
	.ci/test all --profile full --test sim --no-capture planted_faults_are_found

lint:
	settings="$$(.ci/prepare lint)"; eval "$$settings"
	echo 'lint: format'
	cargo fmt --all --check
	echo 'lint: scripts'
	shellcheck .ci/{book,build,dist,full,jobs,kubernetes,package,packaging,prepare,released,rocksdb,run,test} tests/fixtures/{common.sh,write,write-conversions,write-range-deletions} tests/kubernetes/{node,volumes} \
	  tests/systemd/{cluster-steps,common.sh,containers,guest,run,run-cluster,run-swap,steps,swap-steps} tests/docker/machines \
	  docker/{rolling-restart,secure-cluster} docker/{cluster,deb}/*
	if type -P ruff > /dev/null; then
	  ruff check --no-cache --quiet --target-version py311 tests/systemd tests/tests/stress/maintenance \
	    tests/tests/compat/python/v3_user_over_v2.py
	else
	  echo 'lint: the Python scripts were NOT checked: neither ruff nor micromamba is installed'
	fi
	if type -P actionlint > /dev/null; then
	  echo 'lint: workflows'
	  actionlint
	else
	  echo 'lint: the workflows were NOT checked: neither actionlint nor micromamba is installed'
	fi
	if type -P mdbook > /dev/null; then
	  echo 'lint: manual'
	  .ci/book
	else
	  echo 'lint: the manual was NOT built or checked: neither mdbook nor micromamba is installed'
	fi
	echo 'lint: console'
	npm run --silent --prefix gateway/console lint
	echo 'lint: tests of the dashboard'
	npm run --silent --prefix gateway/console lint-dashboard
	echo 'lint: clippy'
	cargo clippy --locked --workspace --all-targets --features rust-client/etcd-client -- -D warnings
	if cargo deny --version > /dev/null 2>&1; then
	  echo 'lint: licences, sources, advisories'
	  cargo deny check
	else
	  echo 'lint: licences and advisories were NOT checked: cargo-deny is not installed (cargo install cargo-deny)'
	fi

book:
	.ci/book

doc:
	settings="$$(.ci/prepare build)"; eval "$$settings"
	RUSTDOCFLAGS='-D warnings' cargo doc --locked --workspace --no-deps --keep-going

# The build is instrumented for libFuzzer (branches taken, values compared), which works with the stable compiler.
# Naming the target platform keeps the instrumentation out of build scripts. New inputs go to a separate folder. A
# failing input is a file `crash-...` there; add it to tests/fuzz/corpus/TARGET under a descriptive name.
FUZZ_PLATFORM := $(shell uname -m)-unknown-linux-gnu
FUZZ_FLAGS := -C passes=sancov-module -C llvm-args=-sanitizer-coverage-level=4 \
  -C llvm-args=-sanitizer-coverage-inline-8bit-counters -C llvm-args=-sanitizer-coverage-pc-table \
  -C llvm-args=-sanitizer-coverage-trace-compares -C debug-assertions -C overflow-checks

fuzz:
	settings="$$(.ci/prepare build)"; eval "$$settings"
	echo 'fuzz: building; the first time takes some minutes'
	CARGO_PROFILE_RELEASE_LTO=thin CARGO_PROFILE_RELEASE_CODEGEN_UNITS=4 \
	RUSTFLAGS='$(FUZZ_FLAGS)' CARGO_TARGET_DIR="$$CARGO_TARGET_DIR/guided" \
	  cargo build --release --package fuzz --features guided --bin fuzz --target $(FUZZ_PLATFORM)
	found="$$CARGO_TARGET_DIR/guided/found/$(TARGET)"; mkdir -p "$$found"
	echo 'fuzz: $(TARGET) for $(SECONDS) s'
	KVORUM_FUZZ='$(TARGET)' "$$CARGO_TARGET_DIR/guided/$(FUZZ_PLATFORM)/release/fuzz" \
	  -max_total_time='$(SECONDS)' -timeout=20 -rss_limit_mb=1024 -max_len=16384 -print_final_stats=1 \
	  -artifact_prefix="$$found/" "$$found" 'tests/fuzz/corpus/$(TARGET)'

bench bench-features:
	settings="$$(.ci/prepare bench)"; eval "$$settings"
	.ci/dist
	cargo build --locked --release --package kvorum --package kvorumctl --package bench --bin bench
	install "$$CARGO_TARGET_DIR/release/bench" "$$CARGO_TARGET_DIR/dist/bench"
	"$$CARGO_TARGET_DIR/dist/bench" $(if $(filter bench,$@),compare,features) $(FLAGS)

# TORTURE_SEED repeats the random choices of a run. The other variables set its length.
torture:
	export TORTURE_SEED="$${TORTURE_SEED:-$$((RANDOM << 15 | RANDOM))}"
	echo "torture: TORTURE_SEED=$$TORTURE_SEED"
	TORTURE_ROUNDS="$${TORTURE_ROUNDS:-40}" TORTURE_OPERATIONS="$${TORTURE_OPERATIONS:-60000}" \
	  .ci/test all --profile endless --test stress --no-capture three_members_survive_random_faults
	TORTURE_OPERATIONS="$${TORTURE_OPERATIONS:-200000}" \
	  .ci/test all --profile endless --test stress --no-capture leases_and_locks_survive_half_failures_at_length
	TORTURE_ROUNDS="$${TORTURE_ROUNDS:-20}" \
	  .ci/test all --profile endless --test stress --no-capture noisy_clients_cause_no_harm_at_length
	TORTURE_ROUNDS="$${TORTURE_ROUNDS:-40}" \
	  .ci/test all --profile endless --test stress --no-capture members_that_lose_their_volumes_rejoin_at_length
	TORTURE_ROUNDS="$${TORTURE_ROUNDS:-120}" \
	  .ci/test all --profile endless --test stress --no-capture supervised_starts_lose_no_write_at_length
	TORTURE_ROUNDS="$${TORTURE_ROUNDS:-96}" \
	  .ci/test all --profile endless --test stress --no-capture recoveries_keep_the_writes_of_survivors_at_length
	TORTURE_ROUNDS="$${TORTURE_ROUNDS:-40}" \
	  .ci/test all --profile endless --test stress --no-capture switchover::switchovers_
	.ci/test all --profile endless --test stress --no-capture torture::hindered_standby::
	TORTURE_OPERATIONS="$${TORTURE_OPERATIONS:-100000}" \
	  .ci/test all --profile endless --test stress --no-capture torture::cluster::proxies::
	TORTURE_STORAGE_OPERATIONS="$${TORTURE_STORAGE_OPERATIONS:-1000000}" \
	  .ci/test all --profile endless --test stress --no-capture stored_data_survives_every_failpoint

# SOAK_SEED is the first seed, SOAK_CYCLES the number of seeds, and SOAK_ROUNDS the rounds of a cycle's first stage.
# SOAK_CROWDS is the number of seeds for crowds, which need root. SOAK_CONTROL names a program to compare them with.
soak:
	export SOAK_CYCLES="$${SOAK_CYCLES:-200}" SOAK_CPU_TIME="$${SOAK_CPU_TIME:-1}" SOAK_CROWDS="$${SOAK_CROWDS:-$$((EUID ? 0 : 50))}"
	tests=(cycles_cause_no_growth_at_length)
	if ((SOAK_CROWDS)); then tests+=(crowds_kill_no_member); elif ((EUID)); then echo 'soak: crowds are NOT run: they need root'; fi
	.ci/test all --profile endless --test stress --no-capture "$${tests[@]}"

failover:
	settings="$$(.ci/prepare test)"; eval "$$settings"
	.ci/dist
	cargo build --locked --release --package kvorum --package kvorumctl --package tests --bin failover
	KVORUM_BINARY="$${KVORUM_BINARY:-$$CARGO_TARGET_DIR/dist/kvorum}" "$$CARGO_TARGET_DIR/release/failover" $(FLAGS)
