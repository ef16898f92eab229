name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_dispatch:

permissions:
  contents: read

jobs:
  check:
    strategy:
      fail-fast: false
      matrix:
        include:
          - {os: ubuntu-24.04, python: "3.11"}
          - {os: ubuntu-24.04, python: "3.x"}  # the newest release
          - {os: macos-latest, python: "3.x"}
    runs-on: ${{ matrix.os }}
    # The node for macOS is experimental.
    continue-on-error: ${{ startsWith(matrix.os, 'macos') }}
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-python@v7
        with:
          python-version: ${{ matrix.python }}
          check-latest: true
      # Ubuntu 24.04 restricts user namespaces. Tests that lack them, or a tool, would be skipped.
      - name: Prepare Linux
        if: runner.os == 'Linux'
        run: |
          sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
          sudo apt-get update
          sudo apt-get install --yes bubblewrap tmux
      # Without PYTHON, the Makefile would prefer a python3.11 of the runner.
      - name: Create .venv
        id: venv
        run: make .venv/.dev PYTHON=python
      - run: make demo
      - run: make test
        if: ${{ !cancelled() && steps.venv.outcome == 'success' }}
      - run: make lint
        if: ${{ !cancelled() && steps.venv.outcome == 'success' }}
      - run: make types
        if: ${{ !cancelled() && steps.venv.outcome == 'success' }}
