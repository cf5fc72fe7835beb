# Every target first installs what it needs (scripts/setup), so each works on a fresh checkout.
SHELL := /bin/bash
.SHELLFLAGS := -euo pipefail -c
# Not PYTHON, with which users choose the interpreter for scripts/setup.
VENV_PYTHON := .venv/bin/python
TESTS ?= tests
INSTALL ?= tests/systems/install
KERNELS ?=
# ENGINE is a Debian release, or a directory with the executables of a Docker Engine.
WITH_NEW_ENGINE := engine=$$(scripts/docker-engine); PATH="$$engine:$$PATH"
# Container images often set it. Each process of pytest would then compile all tests again.
unexport PYTHONDONTWRITEBYTECODE

# All targets are commands.
.PHONY: $(shell sed -nE 's/^([a-z0-9-]+):.*/\1/p' Makefile)

COMMON_TARGETS := install|upgrade|demo|demo-docker|test|unit|lint|format|test-slow|deb|docs|help-all

help:
	@$(MAKE) --no-print-directory help-all | grep -E '^  make ($(COMMON_TARGETS)) '

help-all: ## list all targets
	@awk -F ':.*## ' '/^##@/ { printf "\n%s\n", substr($$0, 5) } /^[a-z0-9-]+:.*## / { printf "  make %-12s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

##@ Installation

install: ## build the Debian package for this machine, and install it (as root)
	@scripts/install

upgrade: ## check who would lose access, and upgrade this host and HOSTS="root@192.0.2.7 ..."; OPTIONS=--check (as root)
	@scripts/upgrade $(OPTIONS) $(HOSTS)

##@ Demos

demo: ## three hosts on this machine, shown live in a minute (without root, in a user namespace or simulated)
	@scripts/setup demo
	@$(VENV_PYTHON) demo/demo.py

demo-docker: ## three hosts with a Docker engine each, shown live in two minutes, FIREWALLS=1 ENGINE=sid (as root)
	@scripts/setup docker
	@PATH="$(if $(ENGINE),$$(scripts/docker-engine $(ENGINE)):)$$PATH" \
	  $(VENV_PYTHON) demo/docker_demo.py $(if $(FIREWALLS),--firewalls)

demo-engines: ## one application on hosts with Docker, Podman 5, and Podman 4 with containerd, shown live (as root)
	@scripts/setup test
	@$(VENV_PYTHON) demo/engines_demo.py

demo-kubernetes: ## a Kubernetes cluster of three nodes, a NetworkPolicy and a lost API server, shown live (as root)
	@scripts/setup test
	@programs=$$(scripts/kubernetes-programs); $(VENV_PYTHON) scripts/build-image; \
	  PATH="$$programs:$$PATH" $(VENV_PYTHON) demo/kubernetes_demo.py

##@ Before a commit

# Tests that need the kernel mostly wait, so there are more processes than processors.
test: ## unit, simulator and kernel tests, and each feature end to end, in a few minutes (as root; otherwise those that need root are skipped)
	@scripts/setup test
	@$(VENV_PYTHON) -m pytest -q -rfE -n 5 -m "not slow" $(TESTS)

unit: ## only the quick tests that need neither root nor the kernel
	@scripts/setup test
	@$(VENV_PYTHON) -m pytest -q -n 2 -m "not slow" tests/unit tests/sim

lint: ## ruff, mypy --strict, and whether the eBPF object matches its source
	@scripts/setup test
	@scripts/lint

format: ## format the code with ruff
	@scripts/setup test
	@.venv/bin/ruff format .
	@.venv/bin/ruff check --fix .

##@ More tests; `.ci/run list` shows the suites that need no option

test-slow: ## all other end-to-end and Docker tests, the property tests, and the simulator's scenarios; TESTS=tests/sim JOBS=4 (as root)
	@scripts/setup test
	@$(WITH_NEW_ENGINE) $(VENV_PYTHON) -m pytest -q -n $(or $(JOBS),4) -m "slow and not long$(if $(MARKS), and ($(MARKS)))" $(TESTS)

test-wireguard: ## tests over kernel WireGuard, in user-mode Linux; by default those marked wireguard, or any TESTS= (as root)
	@scripts/setup systems
	@scripts/docker-compose >/dev/null
	@$(WITH_NEW_ENGINE) TIMEOUT=$(or $(TIMEOUT),7200) scripts/wireguard-kernel $(VENV_PYTHON) -m pytest -q \
	  -m "$(if $(filter file,$(origin TESTS)),wireguard and )not long" $(TESTS)

MEASURED_PYTEST := $(VENV_PYTHON) scripts/coverage $(VENV_PYTHON) -m pytest -q -n $(or $(JOBS),4) -m "not long" --timeout=5000

coverage: ## branch coverage of each package in make test and test-slow, with their daemons; TESTS=tests/e2e (as root)
	@scripts/setup test
	@$(WITH_NEW_ENGINE) $(MEASURED_PYTEST) $(TESTS)

choose-gate: ## measure each test's coverage and time, and choose the slow tests of .ci/run (as root, on an idle machine)
	@scripts/setup test
	@rm -rf build/coverage
	@$(WITH_NEW_ENGINE) $(MEASURED_PYTEST) -o "pythonpath=. tests tests/unit" -p gate.recorder tests
	@PYTHONPATH=tests $(VENV_PYTHON) -m gate.choose

test-long: ## the end-to-end cases that take long or need large downloads (as root)
	@scripts/setup systems
	@$(VENV_PYTHON) -m pytest -q -n 2 -m long tests
	@PYTEST_ADDOPTS="-m long" TESTS=tests/systems/compose scripts/test-docker $(or $(ENGINE),sid)

test-fresh: ## the README's commands in a clone of the last commit, on bare Debian systems; MARKS=gate COMMIT= (as root)
	@scripts/setup systems
	@COMMIT='$(COMMIT)' $(VENV_PYTHON) -m pytest -q -n 2 --dist load -m '$(MARKS)' $(if $(CASES),-k '$(CASES)') tests/systems/fresh

test-docker: ## the Docker tests with the installed engine and those of newer Debian releases, or ENGINE=DIRECTORY (as root)
	@scripts/setup test
	@scripts/test-docker $(or $(ENGINE),installed trixie sid)

test-compose-files: ## compare the Compose files below DIR= with Docker's bridge, on one host and on two; LIMIT=150 RESULTS=file.json (as root)
	@scripts/setup test
	@$(WITH_NEW_ENGINE) PYTHONPATH=tests $(VENV_PYTHON) -m systems.compose_files \
	  '$(or $(DIR),$(error specify a directory of Compose files with DIR=))' $(if $(LIMIT),--limit $(LIMIT)) $(if $(RESULTS),--results '$(RESULTS)')

test-applications: ## real clustered servers on a bridge and on tulle, and the quick start's project in a browser; CASES=Consul (as root)
	@scripts/setup systems
	@$(WITH_NEW_ENGINE) $(VENV_PYTHON) -m pytest -v tests/systems/applications $(if $(CASES),-k '$(CASES)')

test-install: ## the Debian package, the Python package and the image on fresh Debian systems (as root)
	@scripts/setup systems
	@$(VENV_PYTHON) -m pytest -q $(INSTALL)

test-release: ## build a release, install it with apt and dnf, and follow the changelog's upgrades and downgrades (as root)
	@scripts/setup all
	@$(VENV_PYTHON) -m pytest -q tests/systems/release

test-machines: ## the quick start's project on two machines in QEMU, through reboots, power loss and upgrades; CASES=dhcp (as root)
	@scripts/setup all
	@$(VENV_PYTHON) -m pytest -v tests/systems/machines $(if $(CASES),-k '$(CASES)')

test-kubernetes: ## tulle as the network of a real Kubernetes cluster; CASES=core for the main cases only (as root)
	@scripts/setup test
	@programs=$$(scripts/kubernetes-programs); $(VENV_PYTHON) scripts/build-image; \
	  PATH="$$programs:$$PATH" $(VENV_PYTHON) -m pytest -q tests/systems/kubernetes $(if $(CASES),-m '$(CASES)')

test-kernels: ## the data path under the kernels 5.10, 6.1, 6.12, the newest and one without BTF
	@scripts/setup systems
	@$(VENV_PYTHON) scripts/test-kernels $(KERNELS)
	@$(if $(KERNELS),,$(VENV_PYTHON) scripts/test-kernels --encrypted bookworm)
	@$(if $(KERNELS),,$(VENV_PYTHON) scripts/test-kernels --fast-path trixie sid)
	@$(if $(KERNELS),,$(VENV_PYTHON) scripts/test-kernels --without-btf trixie)
	@$(if $(KERNELS),,$(VENV_PYTHON) scripts/test-kernels --pods bullseye)

stress: ## a generator or another long suite, such as SUITE=operations OPTIONS="--minutes 5"; without SUITE, list them
	@scripts/stress $(SUITE) $(OPTIONS)

##@ Packages

release: ## all packages for amd64 and arm64 with apt and dnf repositories in dist/, signed with KEY=GPG-KEY; REGISTRY=
	@scripts/setup release
	@scripts/build-release

deb: ## the Debian package for this machine's architecture, in build/
	@scripts/setup package
	@scripts/build-deb

wheel: ## the Python package, in build/
	@scripts/setup package
	@.venv/bin/python -m pip wheel -q --no-deps --no-build-isolation --wheel-dir build .

image: ## the OCI image build/tulle-image.tar, for docker load and podman load
	@scripts/setup package
	@$(VENV_PYTHON) scripts/build-image

kubernetes: image ## the image, and the manifest build/tulle.yaml for REGISTRY=registry.example.com/team
	@scripts/kubernetes-manifest '$(REGISTRY)'

plugin: ## the managed Docker plugin for swarms: a directory for docker plugin create
	@scripts/setup package
	@$(VENV_PYTHON) scripts/plugin build/plugin

##@ Documentation and measurements

docs: ## the documentation site, in site/
	@scripts/setup test
	@scripts/docs

openapi: ## docs/openapi.json, from the routes and docs/http-api.md
	@scripts/setup test
	@cd tests && PYTHONPATH=.:unit "$(CURDIR)/$(VENV_PYTHON)" -m api.openapi

screenshot: ## the picture of the map in the quick start
	@scripts/setup test
	@cd tests && PYTHONPATH=.:unit "$(CURDIR)/$(VENV_PYTHON)" -m browser.screenshot ../docs/images/map.png

bench: ## docs/measurements.md and the README's figures: one more run, in over an hour; it resumes. PARTS=sleeve SMOKE=1 (as root, on an idle machine)
	@scripts/setup systems
	@$(VENV_PYTHON) -m bench $(PARTS)

##@ Maintenance

lock: ## update the pinned versions of the Python packages
	@scripts/setup test
	@scripts/lock

audit: ## check the pinned Python packages for known vulnerabilities
	@scripts/setup package
	@scripts/audit

clean: ## remove everything that was built and installed in this checkout
	@rm -rf .venv site build dist .pytest_cache .mypy_cache .ruff_cache .hypothesis
	@find . -name __pycache__ -prune -exec rm -rf {} +
