# Everything runs from a virtual environment in .venv, which is made when it is first needed.

PYTHON ?= python3
VENV := .venv
BIN := $(VENV)/bin
INSTALL := $(BIN)/python -m pip install --quiet --constraint constraints.txt
# pip is quiet for a long time, so a person is told what it does.
installing = @if [ -t 1 ]; then echo "Installing $(1) into $(VENV); the first time, this can take a few minutes ..."; fi

CLIENT_URL ?= http://127.0.0.1:2379
DATA_DIR ?= default.etcd
FLAGS ?=
# pykvd refuses a flag whose variable is also set.
QUIET_LOG := $(if $(ETCD_LOG_LEVEL),,--log-level warn) $(if $(ETCD_LOG_FORMAT),,--log-format console)
ROUNDS ?= 20
MINUTES ?= 30
FUZZ_SECONDS ?= 600
FIRST ?= 0
# The seeds of `sim` and `recipes`: one to show, or many to run.
SEEDS = $(if $(SEED),--seed $(SEED),--first $(FIRST) --many $(or $(N),100))
TESTS ?= tests
SERVERS ?= pykvd,$(shell command -v cc >/dev/null && echo build/compiled,)etcd
BY_FILE := --dist loadfile --no-loadscope-reorder
WORKERS := -n 8 $(BY_FILE)
# With more workers than this on two cores, costly tests fail although nothing is wrong.
FEWER_WORKERS := -n 4 $(BY_FILE)
# The image's Python.
NEWEST ?= python3.14
ON_NEWEST := PYTHON=$(NEWEST) VENV=$(VENV)-newest COMPILED=$(VENV)-newest/compiled
COMPILED ?= build/compiled
ON_COMPILED := PYTHONSAFEPATH=1 PYTHONPATH="$(CURDIR)/$(COMPILED):$(CURDIR)"
# Left out are tests that break a rule in the running code, which compiled code does not allow, and
# those that count what the interpreter does.
COMPILED_PYTEST := $(ON_COMPILED) $(BIN)/pytest -o pythonpath= \
  --ignore-glob '*/test_broken_*' --ignore-glob '*/test_planted*' --ignore-glob '*/test_growth.py' \
  --deselect tests/unit/store/mvcc/test_backend.py::test_commits_without_records_leave_nothing_in_memory
SOURCES = setup.py $(shell find pykvd pykvctl -type f -not -name '*.pyc')
PART ?= 1/1
# Without it the long tests draw new seeds; a failure names its own.
LONG_SEED ?= $(MODEL_SEED)
BUILD ?= pure
COMPILED_LONG := $(if $(filter compiled,$(BUILD)),$(COMPILED_PYTEST))
LONG := -p tests.harness.long -n 3 --dist worksteal --hypothesis-profile=long --timeout 1800

.PHONY: help run cluster test integration costly long lint format check generate conformance bench crash sim fuzz soak audit \
	recipes links hosts full-size release-check lowest unpinned dist compiled compiled-core docs clean
.PHONY: windows arm64 mutants newest newest-build compiled-quick

help:
	@echo "make run          one node on $(CLIENT_URL), data in ./$(DATA_DIR)"
	@echo "make test         the unit tests, some simulated clusters, and what the README shows"
	@echo "make lint         ruff, shellcheck and mypy"
	@echo "make format       let ruff format the code"
	@echo "make generate     rewrite all generated code and reference pages"
	@echo
	@echo "make cluster      three members on this machine, data in ./cluster.etcd"
	@echo "make integration  the tests that make test leaves out, except the costly and long ones"
	@echo "make costly       the tests that CI leaves to the release check, except the long ones"
	@echo "make long         the long tests, with new random runs of the models and simulations;"
	@echo "                  PART=3/12 runs a part, and a stopped run goes on where it was"
	@echo "make hosts        the image, and the manual on containers with systemd or a kubelet (needs root)"
	@echo "make full-size    fill the default quota beside a slow bucket, follow the advice, restore (20 GB of disk)"
	@echo "make windows      the client and the commands in a Python for Windows, under Wine (needs root)"
	@echo "make arm64        the store, the log and conformance under qemu; move data there and back"
	@echo "make release-check  what CI leaves out and a release needs; resumes"
	@echo "make check        lint, test and integration: what a change must pass"
	@echo "make conformance  compare answers with a real etcd (needs etcd and etcdctl)"
	@echo "make bench        compare the speed of SERVERS: pure Python, compiled, and a real etcd"
	@echo "make crash        kill and restart a node ROUNDS times and look for lost writes"
	@echo "make sim          run N simulated clusters, from the seed FIRST on; or show that of SEED, line by line"
	@echo "make recipes      the same for the model of the client's recipes"
	@echo "make links        compare with the last release on random histories of slow and dead links"
	@echo "make mutants      plant small faults in FILES, and list those that the quick tests, or TESTS, miss"
	@echo "make fuzz         fuzz each of our parsers, or TARGETS, for FUZZ_SECONDS"
	@echo "make soak         ROUNDS of each kind of use, then a cluster for MINUTES; fails if they keep growing"
	@echo "make audit        look for known vulnerabilities in the pinned packages"
	@echo "make lowest       try the oldest packages that pyproject.toml allows"
	@echo "make unpinned     the quick tests with the newest packages that it allows"
	@echo "make dist         build the wheels and the source package, and try them"
	@echo "make compiled     build the wheel with compiled modules, and run the tests on it"
	@echo "make compiled-core  of those, the quick tests of the subjects that are compiled"
	@echo "make newest       the quick tests on the image's Python, pure and compiled"
	@echo "make build/compiled  only build it; make run then takes it"
	@echo "make docs         build the pages of docs/ in ./site"
	@echo "make clean        remove what the above made, except data directories"

# On a terminal the server introduces itself. A file or a pipe gets this text, and the warnings.
define INTRODUCTION
Starting a server on $(CLIENT_URL), with its data in $(DATA_DIR).
In another terminal (etcdctl takes the same arguments):
  $(BIN)/pykvctl --endpoints $(CLIENT_URL) put greeting hello
  $(BIN)/pykvctl --endpoints $(CLIENT_URL) get greeting
The console is at $(CLIENT_URL)/ui
Ctrl-C stops it. Warnings appear below; FLAGS=--log-level=info shows more.
endef

run: export INTRODUCTION := $(INTRODUCTION)
run: $(VENV)/.run
	@if [ -t 0 ] && [ -t 2 ]; then say=:; quiet=; else say=echo; quiet="$(QUIET_LOG)"; fi; \
	$$say "$$INTRODUCTION"; \
	if [ ! -d build/compiled ]; then \
	  $$say "This is the pure Python build; 'make build/compiled' builds a faster one."; \
	elif [ -n "$$(find $(SOURCES) -newer build/compiled)" ]; then \
	  echo "The sources are newer than build/compiled: running them; 'make build/compiled' updates it."; \
	else \
	  $$say "This is the compiled build of build/compiled."; export $(ON_COMPILED); \
	fi; \
	exec $(BIN)/pykvd --data-dir $(DATA_DIR) $$quiet \
	  --listen-client-urls $(CLIENT_URL) --advertise-client-urls $(CLIENT_URL) $(FLAGS)

cluster: $(VENV)/.run
	@exec $(BIN)/python -m pykvd.embedded --log-level warn $(FLAGS)

# Without compiled modules every process that a test starts would compile pykvd anew.
test integration costly long links full-size release-check unpinned dist compiled compiled-quick bench windows arm64: export PYTHONDONTWRITEBYTECODE =

# Without a path or -m, pytest runs the quick tests (tests/harness/plain_run.py).
test: $(VENV)/.test
	$(BIN)/python -m pytest -n 3 $(BY_FILE) $(FLAGS)

integration: $(VENV)/.dev
	$(BIN)/python -m pytest $(WORKERS) -m "not (long or quick or costly)" tests $(FLAGS)

# Status 5 says that TESTS has no such test.
costly: $(VENV)/.dev
	$(BIN)/python -m pytest $(FEWER_WORKERS) -m "costly and not long" $(TESTS) $(FLAGS) || [ $$? = 5 ]

long: $(VENV)/.dev $(if $(COMPILED_LONG),build/compiled)
	PYKVD_TEST_SEED=$(LONG_SEED) $(or $(COMPILED_LONG),$(BIN)/python -m pytest) $(LONG) --part=$(PART) \
	  $(LONG_SEED:%=--hypothesis-seed=%) $(TESTS) $(FLAGS)

hosts: $(VENV)/.dev
	PATH="$(abspath $(BIN)):$$PATH" bash tests/hosts/run.sh image
	PATH="$(abspath $(BIN)):$$PATH" bash tests/hosts/run.sh manual $(FLAGS)

full-size: $(VENV)/.dev
	$(BIN)/python -m pytest -s -x --timeout 3600 tests/integration/full_size/trial.py $(FLAGS)

# With random addresses one start in 10 000 of Debian's Wine fails to map its shared user data.
windows: .platforms/windows/ready
	PATH="$(abspath $(BIN)):$$PATH" unshare --net setarch -R bash tests/platforms/wine.sh $(FLAGS)

# qemu ignores `madvise` and limits of the address space.
arm64: .platforms/arm64/ready
	$(BIN)/python -m pytest tests/platforms/test_moving.py
	timeout 2h .platforms/arm64/python/bin/emulated -m pytest -n auto $(BY_FILE) --timeout 1200 \
	  -m "not long" -k "not read_ahead_only and not address_space" \
	  $(or $(filter-out tests,$(TESTS)),tests/unit/store tests/conformance) $(FLAGS)

.platforms/%/ready: tests/platforms/setup.sh pyproject.toml constraints.txt | $(VENV)/.dev
	PATH="$(abspath $(BIN)):$$PATH" bash $< $*

release-check: $(VENV)/.dev
	$(BIN)/python -m tests.release_check $(STEPS)

lint: $(VENV)/.dev
	$(BIN)/ruff check .
	$(BIN)/ruff format --check .
	$(BIN)/python scripts/lint_files.py pykvd pykvctl
	$(BIN)/shellcheck .ci/run .ci/programs $$(find pykvctl tests deploy scripts -name '*.sh')
	$(BIN)/mypy

format: $(VENV)/.dev
	$(BIN)/ruff check --fix .
	$(BIN)/ruff format .

check: lint test integration

# In this order: later generators import what earlier ones write.
generate: $(VENV)/.dev
	$(BIN)/python scripts/protos.py
	$(BIN)/python scripts/openapi.py
	$(BIN)/python scripts/twins.py
	$(BIN)/python scripts/cli_docs.py
	$(BIN)/python -m scripts.python_docs

conformance: $(VENV)/.dev
	PYKVD_CONFORMANCE_N=$(or $(N),20000) $(BIN)/python -m pytest tests/conformance/test_differential.py

bench: $(VENV)/.dev $(findstring build/compiled,$(SERVERS))
	$(BIN)/python -m benchmarks embedded
	$(BIN)/python -m benchmarks workers
	$(BIN)/python -m benchmarks jobs
	$(BIN)/python -m benchmarks everyday $(FLAGS)
	$(BIN)/python -m benchmarks bandwidth $(FLAGS)
	for each in steady load bulk scale queues lists past many-keys restored outages command-line commands neighbours idle slow-links; do \
		$(BIN)/python -m benchmarks $$each --servers $(SERVERS) $(FLAGS) || exit; done

crash: $(VENV)/.dev
	$(BIN)/python -m tests.integration.crash --rounds $(ROUNDS)

sim: $(VENV)/.dev
	$(BIN)/python -m tests.simulation $(SEEDS) $(FLAGS)

recipes: $(VENV)/.test
	$(BIN)/python -m tests.unit.client.simulated $(SEEDS) $(FLAGS)

links: $(VENV)/.test
	$(BIN)/python -m tests.links $(FLAGS)

mutants: $(VENV)/.test
	$(BIN)/python -m tests.mutants $(FILES) --tests $(filter-out tests,$(TESTS)) $(FLAGS)

fuzz: $(VENV)/.dev
	$(INSTALL) atheris==3.0.0
	$(BIN)/python -m tests.fuzz --seconds $(FUZZ_SECONDS) $(TARGETS)

soak: $(VENV)/.dev
	$(BIN)/python -m tests.integration.soak --rounds $(ROUNDS) --minutes $(MINUTES) $(FLAGS)

audit: $(VENV)/.dev
	$(INSTALL) pip-audit==2.10.1
	$(BIN)/pip-audit --disable-pip --no-deps --requirement constraints.txt

dist: $(VENV)/.dev
	rm -rf build dist
	$(INSTALL) build twine==7.0.0
	$(BIN)/python -m build --outdir dist .
	$(BIN)/python -m build --outdir dist packaging/client
	$(BIN)/twine check --strict dist/*
	$(BIN)/python -m pytest -m long tests/integration/packaging

# In an isolated environment, as `PYKVD_COMPILE=1 pip install` builds it.
$(COMPILED): $(SOURCES) | $(VENV)/.python
	rm -rf build dist/pykvd-*-cp3*.whl
	rm -rf $@
	PYKVD_COMPILE=1 $(BIN)/python -m pip wheel --quiet --no-deps --wheel-dir dist .
	$(BIN)/python -m pip install --quiet --no-deps --target $@ dist/pykvd-*-cp3*.whl

compiled: build/compiled $(VENV)/.dev
	$(COMPILED_PYTEST) $(WORKERS) -m "not long" $(TESTS) $(FLAGS)
	$(ON_COMPILED) $(BIN)/python -m tests.integration.crash --rounds $(ROUNDS)

# The subjects that have compiled modules, without slow tests and etcd; the nightly run has all.
compiled-core:
	$(MAKE) compiled ROUNDS=2 FLAGS="-n 3 -m 'not (long or slow or etcd or costly)'" \
	  TESTS="$(addprefix tests/unit/,api cluster common net raft store) tests/conformance \
	  tests/simulation/test_simulation.py tests/integration/cluster/test_every_rpc.py"

newest:
	$(MAKE) test compiled-quick $(ON_NEWEST)

# The release check builds this early, beside other steps.
newest-build:
	$(MAKE) $(VENV)-newest/compiled $(ON_NEWEST)

compiled-quick: $(COMPILED) $(VENV)/.test
	$(COMPILED_PYTEST) -n 3 $(BY_FILE)

lowest: $(VENV)/.python
	$(BIN)/python scripts/lowest.py

# The first two commands of CONTRIBUTING.md, which take no constraints.
unpinned:
	$(PYTHON) -m venv --clear $(VENV)-unpinned
	$(VENV)-unpinned/bin/python -m pip install --quiet --editable '.[test]'
	$(VENV)-unpinned/bin/python -m pytest -n 3 $(BY_FILE)

docs: $(VENV)/.docs
	NO_MKDOCS_2_WARNING=1 $(BIN)/mkdocs build --strict

clean:
	rm -rf $(VENV) $(VENV)-unpinned $(VENV)-newest build dist site *.egg-info .mypy_cache .ruff_cache .pytest_cache .hypothesis .fuzz .hosts .platforms .coverage
	find . -name __pycache__ -type d -prune -exec rm -rf {} +

# The stamps say which packages an environment holds; they are newer than what asked for them.
$(VENV)/.python:
	@$(PYTHON) -c 'import sys; sys.exit(sys.version_info < (3, 11))' \
	  || { echo "$(PYTHON) is missing or older than 3.11: install it, or say make PYTHON=..." >&2; exit 1; }
	@$(PYTHON) -c 'import ensurepip, venv' 2>/dev/null \
	  || { echo "$(PYTHON) cannot make virtual environments: apt-get install python3-venv" >&2; exit 1; }
	$(PYTHON) -m venv $(VENV)
	@touch $@

$(VENV)/.run: $(VENV)/.python pyproject.toml constraints.txt
	$(call installing,pykvd)
	$(INSTALL) --editable .
	@touch $@

$(VENV)/.test: $(VENV)/.python pyproject.toml constraints.txt
	$(call installing,pykvd and pytest)
	$(INSTALL) --editable '.[test]'
	@touch $(VENV)/.run $@

$(VENV)/.dev: $(VENV)/.python pyproject.toml constraints.txt
	$(call installing,pykvd and the development tools)
	$(INSTALL) --editable '.[dev]'
	@# Apart: the first would patch every process, and other packages would import the second.
	$(INSTALL) --upgrade --no-deps --target $(VENV)/apart pip-system-certs eventlet
	@touch $(VENV)/.run $(VENV)/.test $(VENV)/.docs $@

$(VENV)/.docs: $(VENV)/.python pyproject.toml constraints.txt
	$(call installing,pykvd and MkDocs)
	$(INSTALL) --editable '.[docs]'
	@touch $@
