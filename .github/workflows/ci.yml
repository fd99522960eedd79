name: CI

on:
  push:
    branches: [main]
    tags: ["v*"]
  pull_request:

permissions:
  contents: read

env:
  # Pinned, because each release of Rust brings new warnings. stages.yml names the same one.
  RUST: 1.100.1

jobs:
  lint:
    uses: ./.github/workflows/stages.yml
    with: {name: lint, run: deploy/test text && deploy/test lint}
  unit:
    uses: ./.github/workflows/stages.yml
    with: {name: unit, run: deploy/test unit && deploy/test simulation}
  kernel:
    uses: ./.github/workflows/stages.yml
    with: {name: kernel, run: deploy/test kernel && deploy/test docker}
  e2e:
    uses: ./.github/workflows/stages.yml
    with: {name: e2e, run: deploy/test e2e}
  compatibility:
    if: startsWith(github.ref, 'refs/tags/v')
    uses: ./.github/workflows/stages.yml
    with: {name: release, run: deploy/test release}

  advisories:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v4
      - uses: EmbarkStudios/cargo-deny-action@v2
        with:
          command: check advisories

  macos:
    runs-on: macos-15
    steps:
      - uses: actions/checkout@v4
      - run: rustup default "$RUST"
      - uses: Swatinem/rust-cache@v2
      - run: cargo build --locked --profile dist -p skep --bin skep && target/dist/skep --version
      - run: tar -czf skep-client-macos-arm64.tar.gz -C target/dist skep -C ../.. LICENSE NOTICE
      - uses: actions/upload-artifact@v4
        with:
          name: package-macos
          path: skep-client-macos-arm64.tar.gz

  # On each push to main, so that a tag is not the first time that packaging runs.
  packages:
    if: github.event_name == 'push'
    runs-on: ubuntu-24.04
    strategy:
      matrix:
        arch: [amd64, arm64]
    steps:
      - uses: actions/checkout@v4
      - run: rustup default "$RUST"
      - uses: Swatinem/rust-cache@v2
        with:
          key: ${{ matrix.arch }}
      - run: sudo apt-get update && sudo apt-get install -y rpm qemu-user
      - run: deploy/package --arch ${{ matrix.arch }} release
      - uses: actions/upload-artifact@v4
        with:
          name: package-${{ matrix.arch }}
          path: release/skep*

  release:
    if: startsWith(github.ref, 'refs/tags/v')
    needs: [lint, unit, kernel, e2e, compatibility, advisories, macos, packages]
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v4
        with:
          pattern: package-*
          merge-multiple: true
      - run: sha256sum skep* >SHA256SUMS
      - run: gh release create "$GITHUB_REF_NAME" --draft --notes 'See CHANGELOG.md; read its upgrade steps first.' skep* SHA256SUMS
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
