name: CI

on:
  push:
    branches: [main]
    tags: ["v*"]
  pull_request:
  schedule:
    # New advisories appear without a commit.
    - cron: "17 4 * * 1"

permissions:
  contents: read

jobs:
  test:
    if: github.event_name != 'schedule'
    runs-on: ubuntu-24.04
    # deploy/test is developed on Debian, whose packages it uses as clients and as the content of images.
    container:
      image: rust:1-bookworm
      options: --privileged --cgroupns=host --volume /var/tmp --volume /tmp
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v4
        with:
          # The upgrade tests build the earlier releases from their commits.
          fetch-depth: 0
      - uses: actions/setup-node@v4
      - uses: mamba-org/setup-micromamba@v2
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE" && rustup component add clippy rustfmt
      - uses: actions/cache@v4
        with:
          path: /var/cache/skep-dev
          key: programs-${{ hashFiles('tests/scripts/clients.sh', 'tests/scripts/lib.sh') }}
          restore-keys: programs-
      - run: .ci/run
      - if: startsWith(github.ref, 'refs/tags/v')
        run: deploy/test release
      - if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: failed-labs
          path: target/failed-labs
          if-no-files-found: ignore

  advisories:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v4
      - uses: EmbarkStudios/cargo-deny-action@v2
        with:
          command: check advisories

  macos:
    if: github.event_name != 'schedule'
    runs-on: macos-15
    steps:
      - uses: actions/checkout@v4
      - run: cargo build --locked --profile dist -p skep --bin skep && target/dist/skep --version
      - run: tar -czf skep-client-macos-arm64.tar.gz -C target/dist skep -C ../.. LICENSE NOTICE
      - uses: actions/upload-artifact@v4
        with:
          name: macos
          path: skep-client-macos-arm64.tar.gz

  release:
    if: startsWith(github.ref, 'refs/tags/v')
    needs: [test, advisories, macos]
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v4
      - uses: mamba-org/setup-micromamba@v2
      - run: sudo apt-get update && sudo apt-get install -y rpm qemu-user
      - run: deploy/package --arch amd64 release
      - run: deploy/package --arch arm64 release
      - uses: actions/download-artifact@v4
        with:
          name: macos
          path: release
      - run: cd release && sha256sum skep-client-* >>SHA256SUMS
      - run: gh release create "$GITHUB_REF_NAME" --draft --notes 'See CHANGELOG.md; read its upgrade steps first.' release/*
        env:
          GH_TOKEN: ${{ github.token }}
