# A tag such as v1.2.3 makes a draft of a release, with the packages of both architectures, and publishes the five libraries.
name: release

on:
  push:
    tags: ["v[0-9]*"]

permissions:
  contents: read

env:
  # The others depend on the first one.
  LIBRARIES: straightway-buffer straightway-cache straightway-codec straightway-packet straightway-wire

jobs:
  test:
    uses: ./.github/workflows/test.yml

  dist:
    strategy:
      matrix:
        target: [amd64, arm64]
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    container: rust:1.100-bookworm
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - name: Install the tools
        run: |
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
          rustup target add aarch64-unknown-linux-gnu
          apt-get update
          apt-get install -y python3-pip mmdebstrap fakeroot qemu-user libc6-arm64-cross binutils-aarch64-linux-gnu
      - run: cargo xtask dist --target ${{ matrix.target }}
      - uses: actions/upload-artifact@v7
        with:
          name: ${{ matrix.target }}
          path: target/distrib/*/*
          if-no-files-found: error

  verify-libraries:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    container: rust:1.100-bookworm
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - name: Pack each library, and build it from its package
        run: |
          for library in $LIBRARIES; do set -- "$@" --package "$library"; done
          cargo package --locked "$@"

  draft:
    needs: [test, dist, verify-libraries]
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v8
      - name: Check that the tag names the version of the packages
        run: ls ./*/*/straightway-"${GITHUB_REF_NAME#v}"-*.tar.gz
      - name: Upload the packages
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
        run: |
          cat ./*/*/SHA256SUMS > SHA256SUMS
          gh release create "$GITHUB_REF_NAME" --draft --verify-tag SHA256SUMS ./*/*/straightway*

  # A published version cannot be taken back, so this comes last. The environment holds the token, and can ask for an approval.
  publish-libraries:
    needs: draft
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    container: rust:1.100-bookworm
    environment: libraries
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      # Nothing is built here, so no build script sees the token. A repeated run skips the libraries that are published already.
      - name: Publish the libraries
        env:
          CARGO_REGISTRY_TOKEN: ${{ secrets.CARGO_REGISTRY_TOKEN }}
        run: |
          for library in $LIBRARIES; do
            # In the workspace, `cargo info` would describe the local crate.
            if (cd / && cargo info "$library@${GITHUB_REF_NAME#v}"); then continue; fi
            cargo publish --locked --no-verify --package "$library"
          done
