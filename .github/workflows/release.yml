# A tag such as v1.2.3 makes a draft of a release, with the packages of both architectures.
name: release

on:
  push:
    tags: ["v[0-9]*"]

permissions:
  contents: read

jobs:
  test:
    uses: ./.github/workflows/test.yml

  dist:
    strategy:
      matrix:
        target: [amd64, arm64]
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    container: rust:1.95-bookworm
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Install the tools
        run: |
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
          rustup target add aarch64-unknown-linux-gnu
          apt-get update
          apt-get install -y python3-pip mmdebstrap fakeroot qemu-user libc6-arm64-cross binutils-aarch64-linux-gnu
      - run: cargo xtask dist --target ${{ matrix.target }}
      - uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.target }}
          path: target/distrib/*/*
          if-no-files-found: error

  draft:
    needs: [test, dist]
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v5
      - name: Check that the tag names the version of the packages
        run: ls ./*/*/straightway-"${GITHUB_REF_NAME#v}"-*.tar.gz
      - name: Upload the packages
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
        run: |
          cat ./*/*/SHA256SUMS > SHA256SUMS
          gh release create "$GITHUB_REF_NAME" --draft --verify-tag SHA256SUMS ./*/*/straightway*
