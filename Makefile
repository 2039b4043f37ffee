# Every target depends on `dev`, so `make demo` and `make test` work in a fresh clone.
# The set-up runs again only when one of the inputs of .venv/.ready changes.

BIN := .venv/bin
READY := .venv/.ready
PURE := .venv-pure
FAST := src/fleettrio/_fast.pyx $(wildcard src/fleettrio/_fast_parts/*.pxi)
# More workers than cores, because tests wait for real timers. In the slow folders, each worker has its own broker.
CORES := $(shell getconf _NPROCESSORS_ONLN)
QUICK_WORKERS := $(shell expr $(CORES) + 2)
WORKERS := $(shell expr $(CORES) + 3)
RESUME :=
PYTEST := $(BIN)/python -m pytest -p tests.support.plugins.suites -p tests.support.plugins.journal
PARALLEL = $(PYTEST) --journal $@ $(if $(RESUME),--resume) --maxprocesses 8 --dist loadfile --no-loadscope-reorder
RELEASE_FOLDERS = $(wildcard tests/$(ONLY) tests/release/$(ONLY))
TIMED = $$(grep -rl --include='test_*.py' --exclude-dir=real 'mark\.timing' tests | sort)

# The tests start hundreds of Python processes, which must not each compile the package again.
unexport PYTHONDONTWRITEBYTECODE

.DEFAULT_GOAL := help
.PHONY: help dev test-tools mirror demo test test-slow test-release test-fallback bridge-vectors test-reversed test-pure check format docs faults panes inspector real sim mutants matrix fuzz gate timing peers bench lock clean

help: ## list the targets
	@grep -E '^[a-z-]+:.*## ' $(MAKEFILE_LIST) | sed -E 's/^([a-z-]+):.*## /  \1\t/' | expand -t 17

dev: $(READY) ## create .venv, build the extension and install missing system packages
	@$(BIN)/python -m compileall -q src

$(READY): requirements.lock pyproject.toml setup.py $(FAST) scripts/dev.sh
	@bash scripts/dev.sh
	@touch $@

test-tools: dev ## also install the system packages that only the tests need, such as Chromium
	@bash scripts/dev.sh test-tools

mirror: dev ## download the wheels and conda-forge packages that the tests install (300 MB, once)
	@$(BIN)/python scripts/mirror.py

demo: dev ## show two hosts and scripted agents at work; ARGS='--scenario all' shows more
	@$(BIN)/fleettrio demo $(ARGS)

QUICK := tests/unit/core tests/unit/runs tests/api/messages tests/api/mcp tests/e2e/runs/test_one_host.py
test: test-tools ## run the quick tests: the core, messages, MCP tools and one whole run
	$(PARALLEL) -n $(QUICK_WORKERS) -m 'not release and not timing' $(QUICK)

test-slow: test-tools mirror ## run CI's other tests, with real processes, RabbitMQ, tmux and ssh; RESUME=1 continues a run
	$(PARALLEL) -n $(WORKERS) -m 'not release and not timing' $(addprefix --ignore=,$(QUICK) tests/architecture tests/release) tests

# Unlike CI's tests, these keep their homes and brokers on the disk, as users do.
test-release real: export FLEETTRIO_TEST_DISK = 1

COMMIT :=
ONLY :=
ifneq ($(COMMIT),)
test-release:
	@bash scripts/test-commit.sh '$(COMMIT)' $@
else
test-release: test-tools mirror ## run the tests that CI omits; ONLY=e2e/ssh selects a folder, COMMIT=HEAD tests a copy, RESUME=1 continues
	$(PARALLEL) -n $(WORKERS) -m 'release and not timing' $(or $(RELEASE_FOLDERS),$(error there is no folder tests/$(ONLY)))
ifeq ($(ONLY),)
	$(MAKE) test-pure peers
	$(PYTEST) --journal $@-timing -m 'release and timing' $(TIMED)
endif
endif

# The deselected test sets FLEETTRIO_NO_EXTENSIONS itself, so it would only repeat its run in `test-slow`.
test-fallback: dev ## test the hot path and the wire format with the extension disabled
	FLEETTRIO_NO_EXTENSIONS=1 FLEETTRIO_EXPECT=pure $(PYTEST) --journal $@ -q \
		--deselect tests/unit/accel/test_private_pynacl.py::test_the_frozen_vectors_and_refusals_hold tests/unit/accel tests/unit/wire

VECTORS :=
bridge-vectors: dev ## check the bridge against envelopes of AMQ's own bridge, in the folder VECTORS
	$(BIN)/python scripts/check_bridge_vectors.py '$(VECTORS)'

test-reversed: test-tools ## run the modules whose tests share a fleet, in reverse order; ARGS=path selects some
	$(BIN)/python -m pytest -p tests.support.plugins.reverse -n $(WORKERS) --maxprocesses 4 --dist loadfile -m 'not timing' $(ARGS)

test-pure: dev ## test an installation built without a compiler
	@bash scripts/test-pure.sh $(PURE)

check: dev ## check formatting, lint, types, import layers, source rules and the documentation
	$(BIN)/ruff check .
	$(BIN)/ruff format --check .
	$(BIN)/mypy --strict src
	PYTHONPATH=src $(BIN)/lint-imports --no-logo
	$(BIN)/python -m pytest -q tests/architecture
	PATH="$(CURDIR)/$(BIN):$$PATH" cython-lint $(FAST)
	$(BIN)/python scripts/check_docs.py

format: dev ## apply ruff's fixes and formatting
	$(BIN)/ruff check --fix .
	$(BIN)/ruff format .

docs: dev ## regenerate the reference pages and the benchmark tables
	$(BIN)/python scripts/render_docs.py

faults: dev ## kill daemons at each fail point, twenty rounds
	FLEETTRIO_FAULT_ROUNDS=20 $(BIN)/python -m pytest -o faulthandler_timeout=0 tests/faults tests/release/faults

panes: dev ## run the tmux pane failure tests, twenty rounds
	FLEETTRIO_PANE_ROUNDS=20 $(BIN)/python -m pytest -n 2 -o faulthandler_timeout=0 tests/integration/transports/test_pane_rounds.py

inspector: dev ## call every tool with the MCP inspector; needs npm
	$(BIN)/python -m tests.e2e.mcp.inspector

CLIENT :=
# Only from the command line: some clients set variables of these names in their shells.
VERSIONS := $(filter $(addsuffix =%,CLAUDE CODEX OPENCODE PI COPILOT QWEN GEMINI CLAUDE_ACP CODEX_ACP),$(MAKEOVERRIDES))
real: dev ## install the real clients from npm and test them offline; CLIENT='pi codex' selects some, CODEX=0.171.0 a version
	$(BIN)/python -m pip install --quiet 'uv>=0.9'
	$(BIN)/python -m tests.real.packages .clients $(CLIENT) $(VERSIONS)
	PATH="$(CURDIR)/.clients/node_modules/.bin:$$PATH" $(BIN)/python -m pytest -v -o faulthandler_timeout=0 tests/real \
		$(addprefix --client=,$(CLIENT)) $(ARGS)

SEEDS := 20000
MINUTES :=
FIRST :=
sim: dev ## simulate SEEDS seeds, or search for MINUTES; the first seed differs each day unless FIRST is given
	$(BIN)/python -m tests.sim $(if $(MINUTES),--minutes $(MINUTES),$(SEEDS)) $(if $(FIRST),--seed $(FIRST))

mutants: dev ## check that the simulation detects each deliberate protocol bug
	$(BIN)/python -m tests.sim.mutants

matrix: dev ## install the package and send a message on each supported Python and RabbitMQ; needs micromamba
	$(BIN)/python scripts/matrix.py

FUZZ_SECONDS := 600
fuzz: dev ## fuzz the compiled decoders under AddressSanitizer, FUZZ_SECONDS each; needs clang
	bash scripts/fuzz.sh $(FUZZ_SECONDS)

gate: test-tools ## check counts against benchmarks/gates.toml; UPDATE=1 rewrites it; PLANT=call, default-task, fast, growth, heartbeat, hop, list, round-trip, seal, start-up, store or task must fail
	$(BIN)/python -m benchmarks.gate.check $(if $(PLANT),--plant $(PLANT)) $(if $(UPDATE),--update)

timing: test-tools ## run CI's tests that measure time, one by one; needs an idle machine
	$(PYTEST) --journal $@ -q -m 'timing and not release' $(TIMED)

peers: dev ## install the AMQP clients and the task queue that the benchmarks compare with
	$(BIN)/python -m pip install --quiet 'celery>=5.7,<6' 'faststream>=0.7.9,<0.8' 'matplotlib>=3.9' 'pika>=1.3,<2' 'py-spy>=0.4' 'uvloop>=0.21'

ROUNDS := 5
bench: peers ## run and record all benchmarks; follow with make docs
	$(BIN)/fleettrio bench all --record --rounds $(ROUNDS) --json benchmarks/results/latest.json
	$(BIN)/fleettrio bench hop --record --profile docs/performance/flamegraphs

lock: dev ## regenerate requirements.lock from pyproject.toml
	@bash scripts/relock.sh

clean: ## remove environments, caches and build output
	rm -rf .clients .matrix .mirror .snapshot .venv .venv-fuzz $(PURE) build dist src/*.egg-info src/fleettrio/_fast.c src/fleettrio/_fast.html
	rm -rf .mypy_cache .pytest_cache .ruff_cache .hypothesis .import_linter_cache
	find src -name '_fast*.so' -delete
	find src tests benchmarks -name __pycache__ -prune -exec rm -rf {} + 2> /dev/null || true
