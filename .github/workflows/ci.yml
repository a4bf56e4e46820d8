name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  test:
    runs-on: ubuntu-latest
    timeout-minutes: 90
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
      - name: Lint, build and test
        run: .ci/run

  dependencies:
    runs-on: ubuntu-latest
    steps:
      - uses: actions/checkout@v4
      - name: Check licences, sources and advisories
        uses: EmbarkStudios/cargo-deny-action@v2

  packages:
    if: github.event_name == 'push'
    runs-on: ubuntu-latest
    timeout-minutes: 60
    container:
      image: rust:1.100-bookworm
      # buildah mounts, and the checks create namespaces and boot systemd.
      options: --privileged --init
    steps:
      - uses: actions/checkout@v4
      - name: Install the tools
        run: |
          git config --global --add safe.directory "$PWD"
          scripts/release tools
          echo "$PWD/target/release-tools/bin" >>"$GITHUB_PATH"
      - name: Build the packages
        run: scripts/package
      - name: Install them and fail over
        run: scripts/check-packages deb upgrade rpm tar image
      - uses: actions/upload-artifact@v4
        with:
          name: packages
          path: |
            target/package/quorate*
            target/package/SHA256SUMS
