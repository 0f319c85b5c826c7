# `make demo` and `make unit` need only Python 3.14 or 3.15, and a package index. They install everything into .venv.
# The other tests need Python 3.14, because some of their libraries have no wheels for 3.15.
#
#   PYTHON=python3.15 make demo        another interpreter (for a new .venv)
#   make demo ARGS="--alpha 0.1"       options of `roleml demo`
#   make unit TESTS=tests/shared       only the tests of a folder or file
#   make test ARGS="-k codec -x"       options of pytest
#   make test-brokers ROLEML_TEST_BROKERS="/srv/rabbitmq-4.3 amqp://user:password@host"
#
# The tests need RabbitMQ: tests/broker/fixtures.py describes how to choose one. `make test` installs Debian's, a
# browser, bubblewrap and Prometheus. Install Node.js 26 yourself. `make unit` and `make test-code` need none of them.
#
# `make test` installs torch. Its default wheel on Linux contains CUDA (gigabytes). For the small CPU build, set
# PIP_EXTRA_INDEX_URL to PyTorch's CPU index.
#
# All targets install the versions in constraints.txt. `make update` updates them.
#
# The times of `unit`, `check`, `test` and `test-long` are those of two cores, after the installation.

# The first of these that runs. The search leaves this folder, where pyenv would insist on the version in .python-version.
ifndef PYTHON
PYTHON   := $(shell for folder in . /; do for python in python3.14 python3.15; do \
  (cd $$folder && $$python -c 'import sys; print(sys.executable)') 2>/dev/null && exit; done; done; echo python3)
endif
VENV     ?= .venv
VERSIONS ?= constraints.txt
ARGS     ?=
# What `make unit` runs by default: the runtime and the library, with one call of `federated.train` for each architecture.
# It leaves out the folders whose tests run whole studies.
TESTS    := tests/shared tests/messaging tests/core tests/library --ignore=tests/library/secure --ignore=tests/library/analytics
UNIT     := --hypothesis-profile quick -m "not broker and not slow and not extra and not long" --cold-starts
# The folder of Wine and of CPython for Windows.
WINDOWS  ?= .venv-windows
# The folder of etcd, kubectl and Kubernetes' API server.
KUBERNETES ?= .venv-kubernetes
# What runs with other versions than the pinned ones.
PART     := tests/messaging tests/broker tests/library
DIST     ?= dist
# The tests of a file share their fixtures, so they run in one process. Many tests wait, so there are more processes
# than cores. tests/durations.py sorts the files, with long ones first. tests/second_try.py says which failed tests are
# repeated.
SIDE_BY_SIDE := --numprocesses 4 --dist loadfile --no-loadscope-reorder --second-try
BIN      := $(VENV)/bin
# The interpreter of the environment, or the one that will create it.
USED_PYTHON := $(or $(wildcard $(BIN)/python),$(PYTHON))

# Containers often set this variable. Then each of the hundreds of programs in the tests would compile RoleML again.
unexport PYTHONDONTWRITEBYTECODE

.DEFAULT_GOAL := help
.PHONY: help demo unit check test test-code test-system test-long test-gpu test-windows combinations mutants test-newest test-part test-brokers update release faults histories soak compose kubernetes fuzz broker browser bubblewrap prometheus node lint lint-node format examples bench bench-gpu papers docs notebook schema clean supported-python python-with-all-wheels

help: ## show this list
	@awk 'BEGIN {FS = ":.*## "} /^[a-z-]+:.*## / {printf "  make %-12s %s\n", $$1, $$2}' $(MAKEFILE_LIST)

demo: $(VENV)/.demo ## train on real digits: five clients and a server in this process
	@$(BIN)/roleml demo $(ARGS)

# Tests that need more than the extra `unit` installs have the mark `extra`: see tests/conftest.py.
unit: $(VENV)/.unit ## the quick tests, while you write: no broker, browser or torch (90 seconds)
	@$(BIN)/python -m pytest --numprocesses 3 $(UNIT) $(TESTS) $(ARGS)

# tests/conftest.py says which tests have the mark `system`.
test-code: $(VENV)/.compiled ## the tests that call RoleML from Python, also with torch
	$(BIN)/python -m pytest $(SIDE_BY_SIDE) -m "not system and not long" $(ARGS)

test-system: $(VENV)/.compiled broker browser bubblewrap prometheus node ## the tests that start brokers, programs or a browser
	$(BIN)/python -m pytest $(SIDE_BY_SIDE) -m "system and not long" $(ARGS)

# Some of these tests may take 2,400 seconds, so the last limit of pyproject.toml would come too early.
test-long: $(VENV)/.compiled broker browser bubblewrap prometheus node ## weekly, and before a release: long scenarios, the further rows of large matrices, and upgrades from older releases (over two hours)
	$(BIN)/python -m pytest $(SIDE_BY_SIDE) -m long -o faulthandler_timeout=2800 $(ARGS)

# The linters run beside pytest. If one of the two fails, the other still runs. The output of the linters comes last, and
# only if they fail, so that it does not hide the tests that needed a second try.
define lint_and_test
@$(MAKE) --no-print-directory lint >$(VENV)/lint.log 2>&1 & \
$(MAKE) --no-print-directory --silent $(VENV)/.compiled; \
$(BIN)/python -m pytest $(SIDE_BY_SIDE) -m "not long" $(1) $(ARGS); tests=$$?; \
wait $$! || { cat $(VENV)/lint.log; exit 1; }; echo "make lint has passed"; exit $$tests
endef

# tests/durations.py chooses the tests.
check: $(VENV)/.dev broker browser bubblewrap prometheus node ## before a push: lint, the light test files, and the key tests of the others (17 minutes)
	$(call lint_and_test,--check)

# Both kinds of tests share one run of pytest, so that some compute while others wait.
test: $(VENV)/.dev broker browser bubblewrap prometheus node ## test-code, test-system and lint (40 minutes to an hour)
	$(call lint_and_test)

# After an installation, each process of the tests would compile the same packages. The tests report any errors.
$(VENV)/.compiled: $(VENV)/.dev
	@$(BIN)/python -m pytest --collect-only >/dev/null 2>&1; touch $@

test-gpu: $(VENV)/.dev ## run the checks of the imitated GPU on this machine's CUDA or MPS device
	ROLEML_TEST_GPU=1 $(BIN)/python -m pytest -p tests.accelerator.target -W default \
	  $(filter-out %/imitation_checks.py,$(wildcard tests/accelerator/*checks.py)) $(ARGS)

# The first pytest runs on Windows. The second one runs on Linux, and starts programs on Windows.
test-windows: $(WINDOWS)/.ready $(VENV)/.unit broker ## on Debian: set up Wine, and run the tests of `make unit` and a site on Windows
	timeout --foreground 2h $(WINDOWS)/python -m pytest --numprocesses 2 $(UNIT) $(TESTS) $(ARGS) </dev/null; unit=$$?; \
	ROLEML_TEST_WINDOWS=$(WINDOWS) $(BIN)/python -m pytest --cold-starts tests/windows $(ARGS) && exit $$unit

$(WINDOWS)/.ready: pyproject.toml constraints.txt tests/windows/install.sh tests/windows/launcher.sh tests/windows/tools.txt
	PYTHON='$(PYTHON)' tests/windows/install.sh $(WINDOWS)
	@touch $@

combinations: $(VENV)/.dev ## train with every pair of algorithm, merger, optimiser and updates (a quarter of an hour)
	ROLEML_ALL_COMBINATIONS=1 $(BIN)/python -m pytest --numprocesses 2 tests/combinations tests/accelerator $(ARGS)

mutants: $(VENV)/.dev broker ## count the wrong changes that the tests notice, as in ARGS="roleml/library --count 20"
	$(BIN)/python -m tests.mutants $(ARGS)

test-newest: ## messaging, broker, library and framework tests with the newest versions that pyproject.toml allows
	@rm -rf .venv-newest
	@$(MAKE) --no-print-directory test-part VENV=.venv-newest VERSIONS=/dev/null PART='$(PART) tests/frameworks'

test-part: $(VENV)/.test broker node
	$(BIN)/python -m pytest $(SIDE_BY_SIDE) $(PART) $(ARGS)

# On Python 3.15, only `make demo` and `make unit` must work without a compiler.
update: $(BIN)/uv ## pin the newest versions in constraints.txt, for each Python and platform
	$(BIN)/uv pip compile pyproject.toml --all-extras --universal --python-version 3.14 --upgrade \
	  --no-emit-index-url --no-annotate --custom-compile-command 'make update' --quiet --output-file constraints.txt
	@for python in 3.14 3.15; do \
	  extras=--all-extras; [ $$python != 3.15 ] || extras="--extra demo --extra unit"; \
	  for platform in x86_64-manylinux_2_28 aarch64-manylinux_2_28 aarch64-apple-darwin; do \
	    echo "wheels for Python $$python on $$platform"; \
	    MACOSX_DEPLOYMENT_TARGET=14.0 $(BIN)/uv pip compile pyproject.toml $$extras --constraint constraints.txt \
	      --only-binary :all: --python-version $$python --python-platform $$platform --quiet >/dev/null || exit 1; \
	  done; \
	done

# A release keeps its plain number. A version that ends in .dev0 gets the commit, as in 1.1.0.dev1234+gabc1234.
# Uncommitted changes are left out.
release: | $(BIN)/hatchling ## build the last commit as a wheel and a source package, in dist/
	@rm -rf build/release && mkdir -p build/release
	git archive HEAD | tar -x -C build/release
	@cd build/release && commit="$$(git rev-list --count HEAD)+g$$(git rev-parse --short HEAD)" && \
	  sed "s/\.dev0\"/.dev$$commit\"/" roleml/__init__.py >version && mv version roleml/__init__.py
	cd build/release && $(abspath $(BIN))/python -m hatchling build --directory $(abspath $(DIST))

test-brokers: $(VENV)/.dev broker node ## run the broker tests on each of ROLEML_TEST_BROKERS (server folders or URLs)
	@set -f; failed=; for broker in $$(echo "$${ROLEML_TEST_BROKERS:-/}" | tr , ' '); do \
	  name=$$(echo "$$broker" | sed 's,//.*@,//,'); echo "== $$name"; \
	  ROLEML_TEST_BROKER="$$broker" $(BIN)/python -m pytest -m broker $(ARGS) || failed="$$failed $$name"; \
	done; [ -z "$$failed" ] || { echo "broker tests failed on:$$failed"; exit 1; }

faults: $(VENV)/.dev broker ## test faults of processes, the broker and the network, and write tests/faults/RESULTS.md (hours, or one with ARGS="-n 3 --dist loadfile")
	@rm -f .faults.jsonl
	ROLEML_FAULTS=.faults.jsonl $(BIN)/python -m pytest tests/faults tests/hub/test_architectures.py $(ARGS)
	$(BIN)/python tests/faults/table.py .faults.jsonl tests/faults/RESULTS.md

histories: $(VENV)/.dev broker ## check the guarantees against seeded schedules of overlapping faults (two minutes), as in ARGS="0-99"
	$(BIN)/python -m tests.faults.histories $(ARGS)

# With a fixed threshold, glibc returns freed payloads to the system. So the soak measures the memory that is in use.
soak: $(VENV)/.dev broker ## an hour of calls, events and restarts into tests/faults/RESULTS.md, or ARGS="--minutes 5"
	@MALLOC_MMAP_THRESHOLD_=131072 $(BIN)/python -m tests.faults.soak --page tests/faults/RESULTS.md $(ARGS)

compose: $(VENV)/.dev ## in Docker: the demo while its clients come and go, then ten sites, five runs and their faults
	$(BIN)/python -m tests.compose.churn
	$(BIN)/python -m tests.compose.standing

kubernetes: $(VENV)/.dev $(KUBERNETES)/.ready ## on Linux: let a real API server check examples/kubernetes, without a cluster (needs micromamba)
	ROLEML_TEST_KUBERNETES=$(KUBERNETES)/bin $(BIN)/python -m pytest tests/kubernetes/api_server_checks.py $(ARGS)

$(KUBERNETES)/.ready:
	@command -v micromamba >/dev/null || { echo "this needs micromamba: see https://mamba.readthedocs.io"; exit 1; }
	micromamba create --yes --quiet --prefix $(abspath $(@D)) --override-channels --channel conda-forge \
	  kubernetes-server=1.34 kubernetes-client=1.34 etcd
	@touch $@

fuzz: $(VENV)/.dev $(VENV)/.fuzz ## coverage-guided fuzzing of all decoders (three minutes, or ARGS="--seconds 60 header")
	$(BIN)/python -m tests.fuzz.run $(ARGS)

# If the installation fails, the tests still run, since they may find another broker.
broker: ## install Debian's RabbitMQ without its service, if there is none (needs root)
	@[ -n "$$ROLEML_TEST_BROKER$$ROLEML_TEST_BROKERS" ] || brokers/install-debian.sh || true

browser: | broker ## install Debian's chromium for the tests of web pages, if there is no browser (needs root)
	@tests/install-browser.sh || true

bubblewrap: | browser ## install Debian's bubblewrap for the tests of the sandbox, if there is none (needs root)
	@tests/install-bubblewrap.sh || true

prometheus: | bubblewrap ## install Debian's Prometheus without its service for the tests of alerts, if there is none (needs root)
	@tests/install-prometheus.sh || true

node: ## install the packages of examples/node and examples/onnx (needs Node.js 26)
	@tests/install-node.sh || true

lint-node: node ## the linter and the type checker of examples/node
	npm --prefix examples/node run --silent lint

lint: $(VENV)/.dev lint-node ## ruff, mypy --strict, and lint-node
	$(BIN)/ruff check .
	$(BIN)/ruff format --check .
	$(BIN)/mypy

format: $(VENV)/.dev ## format the code, and fix lint errors automatically
	$(BIN)/ruff check --fix .
	$(BIN)/ruff format .

examples: $(VENV)/.dev broker ## run all examples on both brokers, and print the results
	@$(BIN)/python examples/tools/table.py $(ARGS)

bench: $(VENV)-bench/.peers $(VENV)-nvflare/.peer broker ## measure the targets for speed beside the peers, and write docs/reference/measurements.md
	NVFLARE_PYTHON=$(VENV)-nvflare/bin/python FLOWER_PYTHON=$(VENV)-bench/bin/python \
	  $(VENV)-bench/bin/python -m benchmarks.all $(ARGS)

bench-gpu: $(VENV)-bench/.peers ## time a round on a GPU beside a plain loop and pfl-research, or try it with ARGS="--device cpu --tiny"
	$(VENV)-bench/bin/python -m benchmarks.simulations.gpu $(ARGS)

papers: $(VENV)/.dev ## reproduce published results, and write docs/reference/accuracy.md (hours, or ARGS=synthetic)
	$(BIN)/python -m benchmarks.methods.papers $(ARGS)

# The peers have their own environment. It borrows the project's packages, so all programs use the same torch.
# pfl-research declares Python 3.12 as its last, but runs on 3.14.
$(VENV)-bench/.peers: benchmarks/peers.txt $(VENV)/.dev
	$(BIN)/python -m venv --clear --without-pip $(@D)
	$(BIN)/python -c 'import site; print(f"import site; site.addsitedir({site.getsitepackages()[0]!r})")' \
	  > "`$(@D)/bin/python -c 'import site; print(site.getsitepackages()[0])'`/project.pth"
	$(@D)/bin/python -m pip install --quiet --no-compile --no-warn-conflicts --ignore-requires-python --requirement $<
	@touch $@

# NVFlare needs neither torch nor the versions that Flower pins.
$(VENV)-nvflare/.peer: $(VENV)/.dev
	$(BIN)/python -m venv --clear $(@D)
	$(@D)/bin/python -m pip install --quiet nvflare==2.9.0
	@touch $@

docs: $(VENV)/.docs ## build the manual as HTML in docs/_build
	$(BIN)/sphinx-build -q -W -b html docs docs/_build
	@echo "open docs/_build/index.html"

notebook: $(VENV)/.dev ## write examples/tutorial/fedavg.ipynb from fedavg.py, with its output
	$(BIN)/python examples/tutorial/notebook.py

schema: $(VENV)/.dev ## write the generated pages of the manual: keys, schema, errors, API
	$(BIN)/python docs/tools/generate.py

clean: ## delete .venv, caches and build output, but not runs/
	rm -rf $(VENV) $(VENV)-bench $(VENV)-nvflare .venv-unit* .venv-newest $(WINDOWS) $(KUBERNETES) build dist docs/_build docs/errors docs/repository .mypy_cache .ruff_cache .pytest_cache .hypothesis .mutants examples/*/node_modules
	find . -name __pycache__ -type d -prune -exec rm -rf {} +

REPLACE_PYTHON = Install Python 3.14 as in docs/get-started/install.md$(if $(wildcard $(BIN)/python), and delete $(VENV)).

supported-python:
	@$(USED_PYTHON) -c 'import sys; sys.exit(sys.version_info < (3, 14))' || { \
	  echo "RoleML needs Python 3.14 or newer, but $(USED_PYTHON) is `$(USED_PYTHON) -V 2>&1`."; \
	  echo "$(REPLACE_PYTHON)"; exit 1; } >&2

python-with-all-wheels: supported-python
	@$(USED_PYTHON) -c 'import sys; sys.exit(sys.version_info >= (3, 15))' || { \
	  echo "This target needs Python 3.14: onnxruntime, dm-tree and h5py have no wheels for `$(USED_PYTHON) -V`."; \
	  echo "$(REPLACE_PYTHON) 'make demo' and 'make unit' work without it."; exit 1; } >&2

# A stamp per set of packages: a second run finds it newer than the versions and starts at once. The build backend
# comes first, and pip builds with it: on its own, pip would take the newest. Python compiles what is imported; pip
# would compile everything, which takes longer than to install it.
$(BIN)/python: | supported-python
	$(PYTHON) -m venv $(VENV)

$(BIN)/uv: | $(BIN)/python
	$(BIN)/python -m pip install --quiet uv

$(BIN)/hatchling: | $(BIN)/python
	$(BIN)/python -m pip install --quiet --constraint $(VERSIONS) hatchling

define install_extra
$(BIN)/python -m pip install --quiet --no-compile --constraint $(VERSIONS) --no-build-isolation --editable '.[$*]'
@touch $@
endef

$(VENV)/.demo $(VENV)/.unit $(VENV)/.docs: $(VENV)/.%: pyproject.toml $(VERSIONS) | $(BIN)/hatchling
	$(install_extra)

$(VENV)/.test $(VENV)/.dev $(VENV)/.fuzz: $(VENV)/.%: pyproject.toml $(VERSIONS) | python-with-all-wheels $(BIN)/hatchling
	$(install_extra)
