# Everything a person or a CI job runs. Recipes stand in scripts/; build results live outside the clone
# (~/.cache/quiver, or $QUIVER_CACHE), so a second clone is warm.
SHELL := /bin/bash
.DEFAULT_GOAL := help
.PHONY: help setup build package demo rag stop clean-demo check test tests release-check lint fmt oracle frameworks schemathesis console-test crash cluster-test chart install-test fuzz memory-order arm-test bench-databases bench bench-requests gpu-bench

help: ## Show this list
	@awk -F ':.*## ' '/^[a-z-]+:.*## /{printf "  make %-15s %s\n", $$1, $$2}' Makefile

setup: ## Install the missing build and test prerequisites (with apt on Debian and Ubuntu)
	@scripts/setup build python node

build: ## Build the release binary, with the web console
	@scripts/setup build
	@scripts/build

package: ## Build a Python wheel, a Debian package and a tarball, and print their paths; TARGET_ARCH=aarch64 cross-builds them
	@scripts/setup build package python
	@scripts/package

demo: ## Start a server, load and search 100,000 word vectors, and leave the server running
	@scripts/demo

rag: ## Run the RAG example: import Debian's FAQ and answer questions about it
	@examples/rag/run

stop: ## Stop the demo server
	@scripts/stop

clean-demo: ## Stop the demo server and delete its data directory
	@scripts/stop --delete

check: ## Run the quick checks: lints, unit tests and a part of the protocol suite
	@scripts/setup build python node
	@scripts/check

test: ## Run every check that a change must pass
	@scripts/setup build python node network gpu browser ocr
	@scripts/test

release-check: ## Run the checks of a release: the commands of the README, packages, the rolling upgrade, the longest tests, optional features and advisories
	@scripts/setup build package python network
	@scripts/release-check

# Otherwise make would say that there is nothing to do for the folder.
tests: test

lint: ## Check formatting, lints and doc comments without changing any file
	@scripts/setup build
	@scripts/lint

fmt: ## Format the Rust code
	@cargo fmt

oracle: ## Compare long random request sequences with the Python client's local mode
	@scripts/setup build python
	@scripts/oracle

frameworks: ## Test unmodified RAG frameworks (LangChain, LlamaIndex, Haystack, mem0, MCP, Open WebUI)
	@scripts/setup build python node
	@scripts/framework-tests

schemathesis: ## Generate random requests from the OpenAPI document and validate every response
	@scripts/setup build python
	@scripts/schemathesis

console-test: ## Test the web console in Chromium against a server
	@scripts/setup build python node browser
	@scripts/console-test

crash: ## Kill the server at random times under load and verify all acknowledged writes
	@scripts/setup build python
	@scripts/crash

cluster-test: ## Kill, partition, pause and wipe cluster nodes under load and check every response (requires root)
	@scripts/setup build network
	@scripts/cluster-test

chart: ## Test the Helm chart and run its pods under load on a real Kubernetes (requires root)
	@scripts/setup build python network kubernetes
	@scripts/chart-test
	@scripts/kubernetes-test

install-test: ## Install the last commit with cargo, as a user would, and test it (about 100 CPU minutes)
	@scripts/setup build python
	@scripts/install-test

fuzz: ## Run the fuzz targets (10 minutes per target, two at a time)
	@scripts/setup build
	@scripts/fuzz

memory-order: ## Check the lock-free code with loom, and run the concurrent tests under ThreadSanitizer
	@scripts/setup build
	@scripts/memory-order

arm-test: ## Cross-build the packages for aarch64, and test them under an emulator
	@scripts/setup build package python emulator
	@scripts/arm-test

bench-databases: ## Benchmark the server against pgvector, Redis, Chroma and Qdrant Edge; ARGS=--help lists the options
	@scripts/setup build python
	@scripts/bench databases $(ARGS)

bench: ## Benchmark the index against other libraries (benches/RESULTS.md) and the server against SymphonyQG and hnswlib
	@scripts/setup build python python-headers
	@scripts/bench libraries --output benches
	@scripts/bench cpu_costs --data sentences --recall 0.98 --payloads
	@scripts/bench cpu_costs --data fashion --recall 0.99
	@scripts/bench cpu_costs --data glove --points 100000 --recall 0.975

bench-requests: ## Measure the CPU time of each kind of request at 100,000 and a million points; ARGS go to quiver bench requests
	@scripts/setup build python
	@scripts/bench request_costs $(ARGS)

gpu-bench: ## Benchmark a GPU against the CPU, and Faiss and cuVS if installed; ARGS="1000000 128" sets vectors and dimensions
	@scripts/setup build
	@scripts/gpu-bench $(or $(ARGS),1000000 128)
