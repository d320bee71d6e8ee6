# Every command that README names. The virtual environment is made on first use, from hash-locked requirements.
PYTHON ?= python3
VENV := .venv
BIN := $(VENV)/bin

.PHONY: run demo test test-long test-fast check chaos chaos-full scorecard checkers overload growth garbage fuzz bench budget bench-prevote bench-members bench-snapshot bench-keys bench-restart bench-scan bench-watchers leader-kills idle power-cut disk-faults byte-flips process-kills exactly-once redis-lock watched-counter watch-events operations night simulate planted-bugs docs dist compiled deb lock tools bench-tools proxies valkey clean

run: $(VENV)/run.stamp
	$(BIN)/python launcher.py

demo: $(VENV)/run.stamp
	$(BIN)/python launcher.py demo

# `test` has every promise in a quick form, for after each change. `test-long` has what takes minutes: campaigns of faults
# against real clusters, and the many variants of a story of which `test` has one (the marker `long`). Most of the time
# tests wait for real processes, so several run at a time. Python keeps its bytecode here even where it is told not to:
# without, each of some thousand processes compiles what it imports.
WORKERS ?= 3
PYTEST = PYTHONDONTWRITEBYTECODE= $(BIN)/python -m pytest -n $(WORKERS) --dist loadfile --no-loadscope-reorder
test: $(VENV)/dev.stamp tools valkey
	$(PYTEST) -m "not long"

test-long: $(VENV)/dev.stamp $(VENV)/libraries/stamp $(VENV)/lowest/stamp $(VENV)/lowest-client/stamp \
  $(VENV)/typescript/stamp tools proxies valkey
	$(PYTEST) -m long

# Further environments for long tests: libraries that use Redis, and the lowest versions that each of our packages allows.
$(VENV)/%/stamp: requirements-%.lock $(VENV)/dev.stamp
	$(BIN)/python -m venv --clear $(@D)
	$(@D)/bin/python -m pip install --quiet --disable-pip-version-check --require-hashes -r $<
	touch $@

TYPESCRIPT = tests/clients/typescript/package.json tests/clients/typescript/package-lock.json
$(VENV)/typescript/stamp: $(TYPESCRIPT) $(VENV)/dev.stamp
	@packaging/install_tools.sh npm:npm
	mkdir -p $(@D) && cp $(TYPESCRIPT) $(@D)
	if command -v npm >/dev/null; then npm ci --prefix $(@D) --ignore-scripts --no-audit --no-fund && touch $@; fi

test-fast: $(VENV)/dev.stamp
	$(BIN)/python -m pytest -m "not system"

check: $(VENV)/dev.stamp
	$(BIN)/ruff check .
	$(BIN)/ruff format --check .
	$(BIN)/mypy

# MINUTES=10 instead of SEEDS goes on for so long.
SEEDS ?= 2000
MINUTES ?=
simulate: $(VENV)/dev.stamp
	$(BIN)/python -m tests.simulation $(if $(MINUTES),--minutes $(MINUTES),--seeds $(SEEDS))

planted-bugs: $(VENV)/dev.stamp
	$(BIN)/python -m tests.simulation --bugs

# Everything at once on real processes, judged by what clients saw (docs/reliability.md). Wants root. SEED repeats the faults of a run.
SEED ?=
chaos chaos-full: export PYTHONDONTWRITEBYTECODE =
chaos: $(VENV)/dev.stamp tools
	$(BIN)/python -m bench.chaos $(if $(SEED),--seed $(SEED))

chaos-full: MINUTES = 30
chaos-full: $(VENV)/dev.stamp tools
	$(BIN)/python -m bench.chaos --minutes $(MINUTES) $(if $(SEED),--seed $(SEED))

# ROWS="4 5" measures these alone, QUICK=1 a selection in 10 to 15 minutes; all in full take over two hours.
ROWS ?=
QUICK ?=
scorecard: export PYTHONDONTWRITEBYTECODE =
scorecard: $(VENV)/dev.stamp tools bench-tools
	$(BIN)/python -m bench.scorecard $(if $(ROWS),--rows $(ROWS)) $(if $(QUICK),--quick) $(if $(PAGE),--update $(PAGE))

# Judges recorded histories with known verdicts, in the formats of Porcupine's tests.
HISTORIES ?= $(or $(CHECKERS_HISTORIES),tests/bench/checkers/histories)
checkers: $(VENV)/run.stamp
	$(BIN)/python -m bench.checkers $(HISTORIES)

overload: $(VENV)/run.stamp
	$(BIN)/python -m bench.faults.overload

growth: $(VENV)/run.stamp
	$(BIN)/python -m bench.perf.scaling

garbage: $(VENV)/run.stamp
	$(BIN)/python -m bench.faults.garbage

# Coverage-guided, of all parsers, or of one: TARGET=http_connection.
TARGET ?=
fuzz: $(VENV)/fuzz.stamp
	$(BIN)/python -m tests.fuzzing $(if $(MINUTES),--minutes $(MINUTES)) $(if $(TARGET),--target $(TARGET))

# YCSB's workloads beside etcd and Redis. FULL=1: all of them, and a million keys; COMPARE=<commit>: beside that version instead.
# PAGE=docs/benchmarks.md puts the result there. COMPILED=1 measures the compiled build. ROWS=<pattern>: only the rows
# that match. KEPT=1: under a rule of retention for all keys.
PAGE ?=
FULL ?=
COMPARE ?=
COMPILED ?=
KEPT ?=
bench: export BENCH_PROGRAM = $(if $(COMPILED),build/compiled)
bench: $(VENV)/dev.stamp bench-tools $(if $(COMPILED),compiled)
	$(BIN)/python -m bench.perf.ycsb.main $(if $(COMPARE),--compare $(COMPARE)) $(if $(FULL),--full) $(if $(PAGE),--update $(PAGE)) \
	  $(if $(ROWS),--rows "$(ROWS)") $(if $(KEPT),--kept)

KILLS ?= 20
READS ?= 0
leader-kills: $(VENV)/run.stamp
	$(BIN)/python -m bench.faults.leader_kills --kills $(KILLS) --reads $(READS)

budget: $(VENV)/run.stamp
	$(BIN)/python -m bench.perf.request_cost

bench-prevote: $(VENV)/run.stamp
	$(BIN)/python -m bench.faults.prevote

bench-members: $(VENV)/run.stamp
	$(BIN)/python -m bench.faults.membership

MIB ?= 256
bench-snapshot: $(VENV)/run.stamp
	$(BIN)/python -m bench.perf.snapshot_transfer --mib $(MIB)

KEYS ?= 10000000
bench-keys: $(VENV)/run.stamp
	$(BIN)/python -m bench.perf.many_keys --keys $(KEYS)

RESTART_KEYS ?= 1000000
bench-restart: $(VENV)/run.stamp
	$(BIN)/python -m bench.perf.restart --keys $(RESTART_KEYS)

SCAN_KEYS ?= 1000000
bench-scan: $(VENV)/run.stamp
	$(BIN)/python -m bench.perf.scan --keys $(SCAN_KEYS) --writes

WATCHERS ?= 2000
bench-watchers: $(VENV)/run.stamp
	$(BIN)/python -m bench.perf.watchers --watchers $(WATCHERS)

idle: $(VENV)/run.stamp
	$(BIN)/python -m bench.perf.idle --pages 1

# The table of routes in docs/http.md, after a route was added or changed.
docs: $(VENV)/dev.stamp
	$(BIN)/python -m tests.documentation.routes_table

# What durability is shown by (docs/durability.md). power-cut wants root, disk-faults strace.
CYCLES ?= 100
power-cut: $(VENV)/run.stamp
	$(BIN)/python -m bench.faults.power_cut --control
	$(BIN)/python -m bench.faults.power_cut --cycles $(CYCLES)

disk-faults: $(VENV)/run.stamp
	$(BIN)/python -m bench.faults.disk_faults

FLIPS ?= 200
byte-flips: $(VENV)/run.stamp
	$(BIN)/python -m bench.faults.byte_flips --flips $(FLIPS)

# What the data model promises: each write once, and watches without a gap.
INCREMENTS ?= 20000
exactly-once: $(VENV)/run.stamp
	$(BIN)/python -m bench.faults.exactly_once --control
	$(BIN)/python -m bench.faults.exactly_once --increments $(INCREMENTS)

# A counter under a lock of redis-py, while leaders are killed.
LOCK_SECONDS ?= 300
redis-lock: $(VENV)/dev.stamp
	$(BIN)/python -m bench.faults.redis_lock --seconds $(LOCK_SECONDS)

KILLING_MINUTES ?= 5
watched-counter: $(VENV)/dev.stamp
	$(BIN)/python -m bench.faults.redis_transactions --minutes $(KILLING_MINUTES)

REVISIONS ?= 50000
watch-events: $(VENV)/run.stamp
	$(BIN)/python -m bench.faults.watch_events --revisions $(REVISIONS)

process-kills: KILLS = 50
process-kills: $(VENV)/run.stamp
	$(BIN)/python -m bench.faults.process_kills --kills $(KILLS)

# A year of an operator's work under load (docs/reliability.md). Wants root, iproute2, nftables and e2fsprogs.
operations: $(VENV)/dev.stamp
	$(BIN)/python -m bench.faults.operations

# A night in which things go wrong: is the operator told? (docs/reliability.md). Wants root. SITUATIONS=slow-disk,clock: these alone. QUIET_MINUTES=60: for so
# long nothing goes wrong at first.
SITUATIONS ?=
QUIET_MINUTES ?=
night: export PYTHONDONTWRITEBYTECODE =
night: $(VENV)/dev.stamp tools
	$(BIN)/python -m bench.faults.alerting $(if $(SITUATIONS),--situations $(SITUATIONS)) $(if $(QUIET_MINUTES),--quiet-minutes $(QUIET_MINUTES))

$(VENV)/run.stamp: requirements.lock
	@$(PYTHON) environment.py run

$(VENV)/dev.stamp: requirements-dev.lock $(VENV)/run.stamp
	@$(PYTHON) environment.py dev

$(VENV)/fuzz.stamp: requirements-fuzz.lock $(VENV)/dev.stamp
	@$(PYTHON) environment.py fuzz

# What some tests, and the benchmarks, need beside Python, as program:package of Debian's, or file:package; installed where that is possible.
tools: TOOLS = chromium:chromium strace:strace mkfs.ext4:e2fsprogs ip:iproute2 nft:nftables tcpdump:tcpdump redis-cli:redis-tools \
  cc:gcc /usr/include/hiredis/hiredis.h:libhiredis-dev debootstrap:debootstrap promtool:prometheus
bench-tools: TOOLS = etcd:etcd-server redis-server:redis-server cc:gcc
proxies: TOOLS = nginx:nginx haproxy:haproxy apache2:apache2
tools bench-tools proxies:
	@packaging/install_tools.sh $(TOOLS)

# The tests compare scripts with Valkey 9: the valkey-server on the PATH, or else conda-forge's, if micromamba is installed.
valkey: $(VENV)/dev.stamp
	@valkey-server --version 2>/dev/null | grep -q ' v=9\.' || test -x $(VENV)/valkey/bin/valkey-server \
	  || micromamba create --quiet --yes --prefix $(CURDIR)/$(VENV)/valkey --channel conda-forge valkey-server=9.1 \
	  || echo "MISSING, so scripts will NOT be compared with Valkey: valkey-server 9, or micromamba to install it"

# dist/: wheels and source distributions of `vaultdb` and of `vaultdb-client`, and a wheel of `vaultdb` with compiled modules,
# which takes some minutes and a C compiler. VAULTDB_COMPILED=0 does without.
dist: export VAULTDB_COMPILED ?= 1
dist: $(VENV)/dev.stamp
	@packaging/build_dist.sh

# build/compiled, a copy of this checkout with its hot modules compiled; takes some minutes and a C compiler.
compiled: $(VENV)/dev.stamp
	$(BIN)/python packaging/compiled.py

# dist/vaultdb_VERSION_ARCHITECTURE.deb, on Debian: docs/operations.md.
deb:
	@packaging/build_deb.sh

# Resolves the newest versions that pyproject.toml allows, and for a test the lowest. Needs uv and npm.
COMPILE = uv pip compile --generate-hashes --universal --no-emit-index-url --no-header --no-annotate
lock:
	$(COMPILE) pyproject.toml -o requirements.lock
	$(COMPILE) pyproject.toml --extra dev -c requirements.lock -o requirements-dev.lock
	$(COMPILE) --group fuzz -o requirements-fuzz.lock
	$(COMPILE) --group libraries -o requirements-libraries.lock
	$(COMPILE) pyproject.toml --extra xlsx --resolution lowest-direct --upgrade -o requirements-lowest.lock
	$(COMPILE) packaging/client/pyproject.toml --extra msgpack --resolution lowest-direct --upgrade -o requirements-lowest-client.lock
	npm install --prefix tests/clients/typescript --package-lock-only --omit-lockfile-registry-resolved --ignore-scripts --no-audit

clean:
	rm -rf $(VENV) $(VENV).unfinished build .mypy_cache .pytest_cache .ruff_cache .hypothesis
