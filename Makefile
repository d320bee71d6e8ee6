# The virtual environment is created on first use, from hash-locked requirements.
# Benchmarks and fault campaigns have their own entry point: `python -m bench` lists them.
PYTHON ?= python3
VENV := .venv
BIN := $(VENV)/bin

.PHONY: run demo help check test test-long test-release coverage chaos bench docs site dist deb lock clean tools release-tools

run: $(VENV)/run.stamp ## start a local cluster of five nodes
	$(BIN)/python launcher.py

demo: $(VENV)/run.stamp ## trade on real prices while the leader is killed, and verify the result
	$(BIN)/python launcher.py demo

help: ## list these targets
	@sed -n 's/^\([a-z-]*\):.* ## /\1:/p' Makefile | awk -F: '{ printf "make %-13s %s\n", $$1, $$2 }'
	@echo
	@echo "$(BIN)/python -m bench             lists all benchmarks and fault campaigns"
	@echo "./test_cluster.sh                     checks the promised figures on this machine"
	@echo "$(BIN)/python -m tests.simulation  runs simulated clusters with random faults"
	@echo "$(BIN)/python -m tests.fuzzing     fuzzes the parsers"

# `test` takes about four minutes on two shared cores, needs no root and installs nothing outside .venv. `test-long` and
# `test-release` share the tests with the marker `long`; tests/conftest.py says which those are.
# There are more workers than cores, because many tests wait for real processes. With still more, the nodes of the long
# tests would get too little processor time to meet their deadlines. Bytecode is cached even if the environment disables
# that, or every new process would compile what it imports.
WORKERS ?= 3
PYTEST = PYTHONDONTWRITEBYTECODE= $(BIN)/python -m pytest -n $(WORKERS) --dist loadfile --no-loadscope-reorder
test: $(VENV)/dev.stamp ## run the quick tests, including real clusters
	$(PYTEST) -m "not long"

# ROTATION=<commit> selects the seeds and planted bugs of that commit; see tests/rotation.py.
ROTATION ?=
test-long: tools ## run the long tests of real clusters, security, the browser and earlier releases (root)
	$(PYTEST) -m "long and not release"

# TESTS=<files or folders> runs a part.
test-release: release-tools ## run the tests of packaging, third-party servers and the fault campaigns (root)
	$(PYTEST) -m release $(TESTS)

# The test that counts bytecodes is left out, because it would also count those that record the branches.
# With $(MAKE) in the recipe, even `make --dry-run` would run it and delete the last results.
coverage: export PYTEST_ADDOPTS += --deselect tests/system/test_budget.py::test_a_put_has_not_become_more_expensive
coverage: tools ## list the branches that `test` and `test-long` do not take, in any process (root)
	$(BIN)/python -m tests.branch_coverage make --keep-going test test-long

# The Debian packages that long tests need, as program:package or file:package. They are installed if the user is root.
PACKAGES = chromium:chromium strace:strace mkfs.ext4:e2fsprogs ip:iproute2 nft:nftables tcpdump:tcpdump \
  redis-cli:redis-tools cc:gcc /usr/include/hiredis/hiredis.h:libhiredis-dev npm:npm go:golang-go \
  javac:default-jdk-headless ping:iputils-ping httpie:httpie python3-config:python3-dev
RELEASE_PACKAGES = debootstrap:debootstrap promtool:prometheus nginx:nginx haproxy:haproxy apache2:apache2 spin:spin \
  curl:curl
tools: $(VENV)/typescript/stamp $(VENV)/servers/stamp ## install what the long tests need (root)
	@packaging/install_tools.sh $(PACKAGES)
	@test -x $(VENV)/helm/bin/helm \
	  || micromamba create --quiet --yes --prefix $(CURDIR)/$(VENV)/helm --channel conda-forge kubernetes-helm=4 \
	  || command -v helm >/dev/null \
	  || echo "MISSING, so the Helm chart will NOT be tested: Helm, or micromamba to install it"

# Scripts are compared with Valkey 9: the valkey-server on the PATH, or else conda-forge's, if micromamba is installed.
release-tools: tools $(foreach name,extensions libraries lowest lowest-client software redis-py,$(VENV)/$(name)/stamp)
	@packaging/install_tools.sh $(RELEASE_PACKAGES)
	@valkey-server --version 2>/dev/null | grep -q ' v=9\.' || test -x $(VENV)/valkey/bin/valkey-server \
	  || micromamba create --quiet --yes --prefix $(CURDIR)/$(VENV)/valkey --channel conda-forge valkey-server=9.1 \
	  || echo "MISSING, so scripts will NOT be compared with Valkey: valkey-server 9, or micromamba to install it"
	@command -v weed >/dev/null || test -x $(VENV)/seaweedfs/bin/weed \
	  || micromamba create --quiet --yes --prefix $(CURDIR)/$(VENV)/seaweedfs --channel conda-forge seaweedfs=4.18 \
	  || echo "MISSING, so archives will NOT be tested against S3: SeaweedFS, or micromamba to install it"
	@test -x $(VENV)/kubernetes/bin/kube-apiserver \
	  || micromamba create --quiet --yes --prefix $(CURDIR)/$(VENV)/kubernetes --channel conda-forge \
	    kubernetes-server=1.34 kubernetes-client=1.34 etcd \
	  || echo "MISSING, so the Helm chart will NOT be run: Kubernetes, or micromamba to install it"

# Further environments for the website, third-party libraries, and the lowest versions that our packages allow.
$(VENV)/%/stamp: requirements/%.lock $(VENV)/dev.stamp
	$(BIN)/python -m venv --clear $(@D)
	$(@D)/bin/python -m pip install --quiet --disable-pip-version-check --no-compile --require-hashes -r $<
	touch $@

# pip compiles uWSGI, so it waits for the rule that installs PACKAGES. Without optimization, the build is much quicker.
$(VENV)/servers/stamp: private export CFLAGS = -O0
$(VENV)/servers/stamp: | $(VENV)/typescript/stamp

# NautilusTrader and cryptofeed need Python 3.12: the one on the PATH or in pyenv, or else conda-forge's.
$(VENV)/software/stamp: requirements/software.lock $(VENV)/dev.stamp
	rm -rf $(@D)
	PYENV_VERSION=3.12 python3.12 -m venv $(@D) || { rm -rf $(@D) \
	  && micromamba create --quiet --yes --prefix $(abspath $(@D)) --channel conda-forge python=3.12 pip; }
	$(@D)/bin/python -m pip install --quiet --disable-pip-version-check --no-compile --require-hashes -r $<
	touch $@

# redis-py's own tests, from the source distribution of the locked version.
$(VENV)/redis-py/stamp: $(VENV)/libraries/stamp
	rm -rf $(@D) && mkdir $(@D)
	sed -n '/^redis==/,/[^\\]$$/p' requirements/libraries.lock > $(@D)/redis.lock
	$(VENV)/libraries/bin/python -m pip download --quiet --disable-pip-version-check --no-deps --no-build-isolation \
	  --no-binary redis --require-hashes -r $(@D)/redis.lock --dest $(@D)
	tar -xzf $(@D)/redis-*.tar.gz -C $(@D) --strip-components 1
	touch $@

TYPESCRIPT = tests/clients/typescript/package.json tests/clients/typescript/package-lock.json
$(VENV)/typescript/stamp: $(TYPESCRIPT) $(VENV)/dev.stamp
	@packaging/install_tools.sh $(PACKAGES)
	mkdir -p $(@D) && cp $(TYPESCRIPT) $(@D)
	if command -v npm >/dev/null; then npm ci --prefix $(@D) --ignore-scripts --no-audit --no-fund && touch $@; fi

check: $(VENV)/dev.stamp ## run the linter, the formatter's check and the type checker
	$(BIN)/ruff check .
	$(BIN)/ruff format --check .
	$(BIN)/mypy

# See `python -m bench chaos --help`. SEED=<number> repeats the faults of an earlier run.
# DISTANT=1 puts the members at three distant sites, and adds large values.
SEED ?=
MINUTES ?=
DISTANT ?=
chaos: $(VENV)/dev.stamp ## run clients and all kinds of faults at once, and check every reply (root)
	$(BIN)/python -m bench chaos $(if $(SEED),--seed $(SEED)) $(if $(MINUTES),--minutes $(MINUTES)) $(if $(DISTANT),--distant)

# Measures the compiled build; BENCH_PROGRAM=. measures the sources. FULL=1 runs all workloads on a million keys, and
# ROWS=<pattern> selects some. COMPARE=<commit> compares with that version instead of the other stores. KEPT=1 adds a
# retention rule for all keys.
FULL ?=
COMPARE ?=
ROWS ?=
KEPT ?=
bench: $(VENV)/dev.stamp ## measure the main figures, compared with etcd, Redis and Valkey
	$(BIN)/python -m bench ycsb $(if $(ROWS),--rows "$(ROWS)",$(if $(FULL),--full,--summary)) \
	  $(if $(COMPARE),--compare $(COMPARE)) $(if $(KEPT),--kept)

docs: $(VENV)/dev.stamp ## regenerate the references of routes, commands, settings and the Python API
	$(BIN)/python -m tests.documentation.generate

site: $(VENV)/site/stamp ## build the manual as a website in build/site/html
	$(BIN)/python -m tests.documentation.website
	PATH="$(abspath $(VENV))/site/bin:$$PATH" zensical build --strict --config-file build/site/mkdocs.yml
	@echo "To read it, run: python3 -m http.server --bind 127.0.0.1 --directory build/site/html"

$(VENV)/run.stamp: requirements/run.lock
	@$(PYTHON) requirements/environment.py run

$(VENV)/dev.stamp: requirements/dev.lock $(VENV)/run.stamp
	@$(PYTHON) requirements/environment.py dev

# Builds `vaultdb` and `vaultdb-client`, and a wheel of `vaultdb` with compiled modules. That wheel takes some minutes and
# a C compiler; VAULTDB_COMPILED=0 omits it.
dist: export VAULTDB_COMPILED ?= 1
dist: $(VENV)/dev.stamp ## build wheels and source distributions in dist/
	@packaging/build_dist.sh

# See docs/getting-started/production.md.
deb: ## build a Debian package in dist/
	@packaging/build_deb.sh

# Resolves the newest versions that pyproject.toml allows, and for a test the lowest. Needs uv and npm.
COMPILE = uv pip compile --generate-hashes --universal --no-emit-index-url --no-header --no-annotate
lock: ## update the lock files of all dependencies
	$(COMPILE) pyproject.toml --extra archive -o requirements/run.lock
	$(COMPILE) pyproject.toml --extra dev -c requirements/run.lock -o requirements/dev.lock
	$(COMPILE) --group fuzz -o requirements/fuzz.lock
	$(COMPILE) pyproject.toml --group extensions -c requirements/run.lock -o requirements/extensions.lock
	$(COMPILE) --group site -o requirements/site.lock
	$(COMPILE) --group libraries -o requirements/libraries.lock
	$(COMPILE) --group servers -c requirements/run.lock -o requirements/servers.lock
	$(COMPILE) --group software --python-version 3.12 -o requirements/software.lock
	$(COMPILE) pyproject.toml --extra archive --extra xlsx --resolution lowest-direct --upgrade -o requirements/lowest.lock
	$(COMPILE) packaging/client/pyproject.toml --extra msgpack --resolution lowest-direct --upgrade -o requirements/lowest-client.lock
	npm install --prefix tests/clients/typescript --package-lock-only --omit-lockfile-registry-resolved --ignore-scripts --no-audit

clean: ## delete the virtual environment, builds and caches
	rm -rf $(VENV) $(VENV).unfinished build .mypy_cache .pytest_cache .ruff_cache .hypothesis
