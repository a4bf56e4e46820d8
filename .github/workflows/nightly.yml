name: Nightly

on:
  schedule:
    - cron: '17 2 * * *'
  workflow_dispatch:

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-latest
    timeout-minutes: 180
    container:
      # The tests unpack Debian 12's database packages.
      image: rust:1.100-bookworm
      # The chaos scenarios create network namespaces and nftables rules.
      options: --privileged --init
    steps:
      - uses: actions/checkout@v4
      - uses: actions/setup-node@v4
        with:
          node-version: 26
      - name: Run all tests and scenarios
        run: .ci/run all

  seeds:
    runs-on: ubuntu-latest
    timeout-minutes: 240
    container: rust:1.100-bookworm
    steps:
      - uses: actions/checkout@v4
      - name: Run seeds that no earlier run has tried
        run: |
          first=$((100000000 + GITHUB_RUN_NUMBER * 100000))
          cargo chaos sim --tier a --seeds "$first..$((first + 100000))" --jobs "$(nproc)"
          cargo chaos sim --tier b --seeds "$first..$((first + 2000))" --jobs "$(nproc)"

  shops:
    runs-on: ubuntu-latest
    timeout-minutes: 240
    container:
      image: rust:1.100-bookworm
      options: --privileged --init
    steps:
      - uses: actions/checkout@v4
      - name: Run shops that no earlier run has drawn
        run: |
          scripts/setup install chaos && cargo chaos install
          first=$((100000000 + GITHUB_RUN_NUMBER * 100))
          cargo chaos shops --seeds "$first..$((first + 100))" --jobs 2 --no-reduce
      - uses: actions/upload-artifact@v4
        if: failure()
        with:
          name: shops
          path: target/chaos/shops

  mutants:
    runs-on: ubuntu-latest
    timeout-minutes: 240
    container:
      # The live tests unpack Debian 12's database packages.
      image: rust:1.100-bookworm
      options: --init
    steps:
      - uses: actions/checkout@v4
      - name: Check that every mutant is caught
        run: scripts/setup install live && cargo chaos install && cargo chaos mutants
