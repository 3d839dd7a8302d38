# Runs `make test`. `.ci/run` first installs the tools without which some tests would be skipped.
name: test

on:
  push:
    branches: ["**"]
  pull_request:
  workflow_call:

permissions:
  contents: read

env:
  RUSTUP_TOOLCHAIN: "1.95"

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v5
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile default
      - name: Run make test as root, for network namespaces and loop devices
        run: sudo --preserve-env env "PATH=$PATH" "HOME=$HOME" .ci/run
      - if: failure()
        uses: actions/upload-artifact@v4
        with: { name: test-logs, path: target/test/*.log }
