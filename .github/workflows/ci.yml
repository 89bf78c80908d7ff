name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  check:
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    strategy:
      fail-fast: false
      matrix:
        make:
          - test
          - lint
          - test-long PARTS=libraries
          - test-long PARTS=network
          - test-long PARTS=servers
          - test-long PARTS=extended
          - test-long PARTS=packages
          - test-long PARTS=sql
    container:
      image: rust:1.95-bookworm
      # The network tests make namespaces. Without an init process, killed orphans would remain as zombies.
      options: --privileged --init
    steps:
      - uses: actions/checkout@v4
        with:
          # Tests build the released commits.
          fetch-depth: 0
      - uses: actions/setup-node@v4
        with:
          node-version: 20
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
      - uses: actions/cache@v4
        with:
          path: |
            /usr/local/cargo/registry
            ~/.cache/go-build
            ~/.m2/repository
            ~/.npm
            ~/go/pkg/mod
            target
          key: ${{ matrix.make }} ${{ hashFiles('Cargo.lock', 'scripts/servers', 'scripts/clients', 'clients/*/run-tests', 'clients/java/pom.xml') }}
      - run: |
          git config --global --add safe.directory '*'
          rustup component add clippy rustfmt
          .ci/run ${{ matrix.make }}
