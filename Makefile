# Everything a person or a CI job runs. Recipes stand in scripts/; build results live outside the clone
# (~/.cache/quiver, or $QUIVER_CACHE), so a second clone is warm.
SHELL := /bin/bash
.DEFAULT_GOAL := help
.PHONY: help setup build package demo rag stop clean-demo test tests lint fmt oracle frameworks schemathesis console-test crash cluster-test chart install-test fuzz bench bench-query gpu-bench

help: ## Show this list
	@awk -F ':.*## ' '/^[a-z-]+:.*## /{printf "  make %-12s %s\n", $$1, $$2}' Makefile

setup: ## Install what is missing to build and test (Debian and Ubuntu: apt)
	@scripts/setup build python node

build: ## Build the release binary, with the web console
	@scripts/setup build
	@scripts/build

package: ## Build a Debian package and a tarball, and print their paths
	@scripts/setup build package
	@scripts/package

demo: ## Start a server, load 100,000 word vectors, search them, leave the server running
	@scripts/demo

rag: ## Import Debian's FAQ with models in the server, and answer questions about it
	@examples/rag/run

stop: ## Stop the demo's server
	@scripts/stop

clean-demo: ## Stop the demo's server and delete its data folder
	@scripts/stop --delete

test: ## Run everything that gates a change
	@scripts/setup build package python node network gpu browser
	@scripts/test

# Otherwise make would say that there is nothing to do for the folder.
tests: test

lint: ## Check formatting, lints and doc comments, change nothing
	@scripts/setup build
	@scripts/lint

fmt: ## Format the Rust code
	@cargo fmt

oracle: ## Compare long random request sequences with the Python client's local mode
	@scripts/setup build python
	@scripts/oracle

frameworks: ## Run RAG frameworks, unmodified, against a server (LangChain, LlamaIndex, Haystack, mem0, MCP, Open WebUI)
	@scripts/setup build python node
	@scripts/framework-tests

schemathesis: ## Send random requests made from the OpenAPI document and check every answer
	@scripts/setup build python
	@scripts/schemathesis

console-test: ## Try the web console in Chromium, against a server
	@scripts/setup build python node browser
	@scripts/console-test

crash: ## Kill the server at random moments under load and check what it acknowledged
	@scripts/setup build python
	@scripts/crash

cluster-test: ## Kill, cut off, pause and wipe the nodes of a cluster under load and check what it answered (needs root)
	@scripts/setup build network
	@scripts/cluster-test

chart: ## Check the Helm chart, and run its pods in a simulated Kubernetes under load (needs root)
	@scripts/setup build python network
	@scripts/chart-test
	@scripts/chart-simulate

install-test: ## Install the last commit as a user does, with cargo, and try it (about 40 minutes)
	@scripts/setup build python
	@scripts/install-test

fuzz: ## Look for inputs that break what must hold for any input (10 minutes per target, two at a time)
	@scripts/setup build
	@scripts/fuzz

bench: ## Measure the index beside other libraries (benches/RESULTS.md), then the server beside hnswlib
	@scripts/setup build python python-headers
	@scripts/bench-libraries
	@scripts/bench

bench-query: ## Measure filters, facets, order_by, sparse search and groups beside numpy and SQLite
	@scripts/setup build python
	@scripts/bench-query

gpu-bench: ## Measure a GPU beside the processor, and Faiss and cuVS if installed: make gpu-bench ARGS="1000000 128" (vectors, numbers of each)
	@scripts/setup build
	@scripts/gpu-bench $(or $(ARGS),1000000 128)
