# Two commands matter: `make playground` runs a cluster, and `make test` tests it. Each sets up what it needs on
# Debian; without root it prints the line to run and stops. CONTRIBUTING.md describes the other test tiers.

PACKAGES := build-essential ca-certificates clang curl libclang-dev pkg-config
TEST_PACKAGES := age openssl procps strace tzdata util-linux
BENCH_PACKAGES := etcd-server redis-server
# The mdBook version that builds the manual.
MDBOOK_VERSION := 0.5.4

# The binary that `make bench` measures. After `make optimised`, use PROGRAM=target/optimised/yadkv.
PROGRAM := target/release/yadkv

# Parts of the names of tests to leave out. Without root, use `make test-ecosystem SKIP=a_disk_that`.
SKIP :=
# The number of tests that run at once. It exceeds the number of cores, because many tests wait for timers.
THREADS := $(shell echo $$(($$(nproc) + 1)))
TEST_FLAGS = --test-threads $(THREADS) $(addprefix --skip ,$(SKIP))

# Parts of the names of the tests of real processes that `make test` runs. They cover every main job.
MAIN_JOBS := manual:: command_line:: crash:: import:: txn_shell:: serializable:: defaults:: tls:: \
	transactions::bank_total access::grants::a_revocation earlier_release::data_of backup::golden:: \
	backup::local::a_whole_cluster watch::events:: etcd::takeover:: split::manual_splits members::dead_store \
	balance::replicas_move recovery::lost_pd::one_machine operations::verify::the_guarantees \
	operations::verify::every_shortcut engine::deleted_keys::
# The tests of real processes that only `make test-long` runs. Each takes half a minute or more.
LONG_JOBS := every_dashboard_metric_moves bank_totals_are_exact_through stalled_consumers_hold_bounded_memory \
	regions_split_by_key_count_while hot_region_is_split a_live_destination_that_is_copied \
	a_snapshot_reads_each_key_once a_salvaged_store_gets_new_replicas random_bit_flips a_renewal_does_not_wait \
	writers_do_not_outrun deletions_that_use_up large_responses_through a_revocation_costs a_keyspace_that_is_deleted_during_an_outage \
	a_name_means_the_keyspace an_interrupted_restore_stays a_running_cluster_gets_only a_store_from_a_snapshot_elects \
	expired_values_leave a_backup_leaves_out a_restore_brings_the_policy the_killed_cluster_moves quotas_limit_one \
	a_mistake_is_undone a_fenced_keyspace_does_not stores_that_do_not_share stores_are_decommissioned \
	snapshot_progress_is the_newest_backup_of_a_deleted no_swap_fails every_package_survives an_encrypted_backup_outlasts \
	only_the_changes_are the_token_that_the_shell a_stale_survivor random_partitions full_logs_give_way \
	an_idle_http_connection a_rebalance_shows_its_progress no_backup_from_before cross_a_slow_link \
	a_million_keys_commit many_short_logs a_changed_account_and a_backup_saves_what_is_not_fenced \
	replicas_move_to_a_new_store_and_back small_regions_merge_automatically a_keyspace_over_its_quota_refuses \
	pd_is_rebuilt_with_its_metadata_after_all servers_take_each_others_addresses a_replaced_pd_that_no_store_knows \
	a_killed_stores_dump_has a_key_that_no_client_has_written pruning_leaves_a_backup_to_its_schedule \
	a_store_is_ready_and_the_next
# The simulation's tests that have no list of seeds, so that `make test` has run them in full.
WITHOUT_SEEDS := checks:: counting:: deaths:: fleet:: watches_are_deterministic
# The simulation's tests whose other seeds only `make test-long` runs.
LONG_SEEDS := disasters:: random_fleets::

# The crates that build without RocksDB.
CORES := yadkv-access yadkv-admin-api yadkv-backup yadkv-client yadkv-consensus yadkv-doctor yadkv-engine yadkv-etcd-core \
	yadkv-fair yadkv-import yadkv-placement-core yadkv-proto yadkv-recovery yadkv-simulation yadkv-storage-core yadkv-storage-node-pd yadkv-test-cluster yadkv-verify

# The tutorial's workspace. Its lints have their own directory, because CI runs them beside `make test-tutorial`.
MINIKV := --manifest-path docs/tutorial/minikv/Cargo.toml --locked --target-dir target/tutorial/lint

# xtask/scripts/test-tools links programs into the first directory, and rustup puts Rust into the second.
export PATH := $(CURDIR)/target/tools/bin:$(HOME)/.cargo/bin:$(PATH)

.PHONY: playground build-playground check build-tests test test-more test-all test-tutorial test-ecosystem test-etcd test-long test-install dist lint lint-clients lint-rust setup rocksdb setup-test setup-ecosystem setup-long setup-bench bench bench-etcd scale-etcd figures rolling-restart rolling-upgrade soak planted-bugs programs demo-data guide optimised clean

playground: build-playground
	./target/debug/yadkv playground

# `make test` reuses this build only if every crate has the same features. Selecting the workspace and one small test
# makes Cargo resolve them as for all tests. The one default feature that stays off adds `yadkv-bench`.
build-playground: rocksdb
	cargo build --workspace --no-default-features --features yadkv-client/default --bin yadkv --test admin_api

check:
	@xtask/scripts/install-packages build-essential ca-certificates curl
	YADKV_SEEDS=few cargo test $(addprefix --package ,$(CORES)) --no-fail-fast -- $(TEST_FLAGS)
	cargo xtask tidy

# Binaries and tests are built together, so that they share one feature set of each dependency.
build-tests: setup-test
	cargo build --workspace --lib --bins --examples --tests
	cargo build --workspace --test cluster

test: build-tests
	YADKV_SEEDS=few cargo test --workspace --no-fail-fast -- $(TEST_FLAGS)
	cargo test --workspace --test cluster -- $(TEST_FLAGS) $(MAIN_JOBS)
	cargo xtask tidy

# What `make test` leaves out: most other seeds and tests of real processes, and the tutorial.
test-more: build-tests
	YADKV_SEEDS=rest cargo test --workspace --test simulation -- $(TEST_FLAGS) $(addprefix --skip ,$(WITHOUT_SEEDS) $(LONG_SEEDS))
	cargo test --workspace --test cluster -- $(TEST_FLAGS) $(addprefix --skip ,$(MAIN_JOBS) $(LONG_JOBS))
	@$(MAKE) --no-print-directory test-tutorial

test-all: test
	@$(MAKE) --no-print-directory test-more

# Each step of the tutorial, blank and solved, and the classic mistakes. It needs no RocksDB.
test-tutorial:
	@xtask/scripts/install-packages build-essential ca-certificates curl
	cargo xtask test-tutorial

test-ecosystem: setup-ecosystem build-tests
	cargo test --workspace --test ecosystem -- $(TEST_FLAGS)

# Every test with programs that were written for etcd. They run one at a time, because many of them have deadlines.
test-etcd: THREADS := 1
test-etcd: setup-long build-tests
	cargo test --workspace --test ecosystem -- $(TEST_FLAGS) --include-ignored etcd::

# The slowest seeds and tests of real processes, ten minutes of mixed clients and five of a continuous backup under faults,
# then etcd's programs, the injected bugs of the simulation and the tutorial's exercises.
test-long: setup-long build-tests
	YADKV_SEEDS=rest cargo test --workspace --test simulation -- $(TEST_FLAGS) $(LONG_SEEDS)
	cargo test --workspace --test cluster -- $(TEST_FLAGS) $(LONG_JOBS)
	cargo test --workspace --test ecosystem -- $(TEST_FLAGS) --ignored mixed_clients:: backup::
	$(MAKE) test-etcd
	$(MAKE) planted-bugs
	xtask/scripts/test-exercises

# Tests the last commit, not the working tree.
test-install: rocksdb
	@xtask/scripts/test-tools cargo-deb
	xtask/scripts/test-install

dist: rocksdb
	cargo build --release --locked --package yadkv
	xtask/scripts/dist target/release/yadkv target/dist

lint: lint-clients lint-rust

lint-clients:
	@xtask/scripts/test-tools go protoc ruff shellcheck
	@files=$$(gofmt -l tests/ecosystem) && [ -z "$$files" ] || { echo "Format the Go code with: gofmt -w" $$files >&2; exit 1; }
	cd tests/ecosystem/clients/go && go generate ./... && go vet ./...
	cd tests/ecosystem/clients/python && ruff check --no-cache --exclude walk.py
	cd tests/ecosystem/etcd/suites && go vet ./...
	ruff check --no-cache tests/ecosystem/etcd tests/ecosystem/clients/etcd
	shellcheck tests/ecosystem/etcd/recordings/commands.sh xtask/scripts/scale-etcd

# `--all-targets` leaves the cluster and ecosystem tests out, even if they are named beside it. The SDK is
# checked again as its users get it, without the feature `internal`.
lint-rust: rocksdb
	cargo clippy --workspace --features planted-bugs --all-targets -- -D warnings
	cargo clippy --workspace --features planted-bugs --test cluster --test ecosystem -- -D warnings
	cargo clippy --package yadkv-client --lib --examples -- -D warnings
	RUSTDOCFLAGS="-D warnings" cargo doc --workspace --no-deps
	cargo clippy $(MINIKV) --all-targets -- -D warnings
	RUSTDOCFLAGS="-D warnings" cargo doc $(MINIKV) --no-deps

setup:
	@xtask/scripts/install-packages $(PACKAGES)

# Compiles RocksDB and jemalloc once, for all later cargo commands.
rocksdb: setup
	@printf '%s\n' xtask/scripts/jemalloc xtask/scripts/rocksdb | xargs -P 2 -n 1 env

# The packages come first, so that a user without root sees the whole command at once.
setup-test:
	@xtask/scripts/install-packages $(PACKAGES) $(TEST_PACKAGES)
	@xtask/scripts/package-lists
	@$(MAKE) --no-print-directory rocksdb

setup-ecosystem:
	@xtask/scripts/test-tools

setup-long: setup-ecosystem
	@xtask/scripts/test-tools etcd-suites etcd-users

setup-bench: rocksdb
	@xtask/scripts/install-packages $(BENCH_PACKAGES)

bench: setup-bench
	$(if $(filter target/release/yadkv,$(PROGRAM)),cargo build --release --package yadkv)
	./$(PROGRAM) bench --suite target/bench --seconds 6 --records 50000

bench-etcd: rocksdb
	@xtask/scripts/test-tools etcd-suites
	cargo build --release --package yadkv
	xtask/scripts/bench-etcd target/release/yadkv target/tools/etcd/bin

# KEYS is the number of keys. The default needs 35 GB in TMPDIR.
scale-etcd: rocksdb
	@xtask/scripts/test-tools etcd-suites
	cargo build --release --package yadkv
	xtask/scripts/scale-etcd target/release/yadkv target/tools/etcd/bin $(KEYS)

figures: setup-bench
	@xtask/scripts/test-tools debian go
	cargo build --release --package yadkv --features cluster-benchmarks
	./target/release/yadkv-bench cluster

rolling-restart: rocksdb
	cargo build --release --package yadkv --features cluster-benchmarks
	./target/release/yadkv-bench cluster rolling-restart

# OLDER is the binary of the release to upgrade from.
rolling-upgrade: rocksdb
	cargo build --release --package yadkv --features cluster-benchmarks
	OLDER="$(OLDER)" ./target/release/yadkv-bench cluster rolling-upgrade
	@$(MAKE) --no-print-directory build-tests
	OLDER="$(OLDER)" cargo test --workspace --test cluster -- rollout::a_cluster

# The dev build pauses its threads and compares its shortcuts. MINUTES sets the duration.
soak: build-tests
	./target/debug/soak $(MINUTES)

planted-bugs: setup
	cargo test --package yadkv-consensus --package yadkv-simulation --features planted-bugs --no-fail-fast \
		--test consensus --test planted_bugs

# Tests with TiKV applications that take too long to build for `make test-ecosystem`.
programs: build-tests
	cargo test --workspace --test ecosystem -- --ignored programs::

demo-data: build-tests
	cargo test --workspace --test cluster -- --nocapture demo_data::

optimised: rocksdb
	xtask/scripts/optimise

guide:
	@xtask/scripts/install-packages build-essential ca-certificates curl
	@command -v mdbook >/dev/null || { \
		echo "mdBook $(MDBOOK_VERSION) is missing: building it takes about three minutes on an idle core, once"; \
		cargo install mdbook --locked --version $(MDBOOK_VERSION) --no-default-features --features search; }
	mdbook build docs
	@echo "ready: open target/guide/index.html in a browser"

clean:
	cargo clean
