# Turns a tag into a signed draft release. "Publish a release" in the installation guide lists the settings.
name: Release

on:
  push:
    tags: ["v[0-9]*"]

permissions:
  contents: read

jobs:
  build:
    strategy:
      matrix:
        # Native builds can make the image, and can run the packages under systemd.
        include:
          - { arch: amd64, runner: ubuntu-24.04 }
          - { arch: arm64, runner: ubuntu-24.04-arm }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 120
    container:
      image: rust:1.100-bookworm
      # buildah mounts, and the checks create namespaces and boot systemd.
      options: --privileged --init
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - name: Install the tools
        run: |
          git config --global --add safe.directory "$PWD"
          scripts/release tools
      - name: Build the packages
        run: scripts/release build "$GITHUB_REF_NAME"
        env:
          DEBFULLNAME: ${{ vars.DEBFULLNAME }}
          DEBEMAIL: ${{ vars.DEBEMAIL }}
      - name: Install them and fail over
        run: scripts/check-packages deb upgrade rpm tar image
      - uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.arch }}
          if-no-files-found: error
          path: |
            target/package/quorate*
            target/package/SHA256SUMS

  # This job compiles nothing, so no dependency's build script can read the key.
  publish:
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    environment: release
    permissions:
      contents: write
    container:
      image: buildpack-deps:bookworm-scm
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - name: Install the tools
        run: |
          git config --global --add safe.directory "$PWD"
          apt-get update -qq
          apt-get install -y -qq --no-install-recommends gh gnupg rpm
      - uses: actions/download-artifact@v4
        with:
          path: target/unsigned
      - name: Sign the RPMs and the checksums
        run: scripts/release sign "$GITHUB_REF_NAME" target/unsigned/amd64 target/unsigned/arm64
        env:
          RELEASE_SIGNING_KEY: ${{ secrets.RELEASE_SIGNING_KEY }}
          RELEASE_PASSPHRASE: ${{ secrets.RELEASE_PASSPHRASE }}
      - name: Verify the signatures and create the draft
        run: scripts/release publish "$GITHUB_REF_NAME"
        env:
          GH_TOKEN: ${{ github.token }}
