# The libraries rely on internal APIs of their drivers, which any new version can change. See docs/internals/libraries.md.
# Security advisories also appear without a commit of ours.
name: Newest drivers and advisories

on:
  schedule:
    - cron: "17 4 * * 1"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  check:
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    container:
      image: rust:1.95-bookworm
      options: --init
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
      - run: |
          git config --global --add safe.directory '*'
          .ci/run test-drivers
      - run: scripts/deny advisories
        if: ${{ !cancelled() }}
