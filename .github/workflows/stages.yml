# Runs a command in a container in which deploy/test works.
name: Stages

on:
  workflow_call:
    inputs:
      name: {type: string, required: true}
      run: {type: string, required: true}

jobs:
  run:
    runs-on: ubuntu-24.04
    # deploy/test uses Debian's packages as clients and as the content of images.
    container:
      image: rust:1.100.1-bookworm
      # overlayfs cannot keep its layers on the container's own overlayfs. Shims outlive daemons, and need a reaper.
      options: --privileged --init --cgroupns=host --volume /var/tmp --volume /tmp --volume /lib/modules:/lib/modules:ro
    timeout-minutes: 300
    steps:
      - uses: actions/checkout@v4
        with:
          # The upgrade tests build the earlier releases from their commits.
          fetch-depth: 0
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE" && rustup component add clippy rustfmt
      # The runner's kernel has AppArmor, so skep must load its profile before it starts a container.
      - run: |
          apt-get update && apt-get install -y --no-install-recommends apparmor
          mountpoint -q /sys/kernel/security || mount -t securityfs securityfs /sys/kernel/security
      - uses: Swatinem/rust-cache@v2
        with:
          shared-key: ${{ inputs.name }}
          cache-on-failure: true
      - uses: actions/cache/restore@v4
        id: programs
        with:
          path: /var/cache/skep-dev
          key: programs-${{ inputs.name }}-${{ hashFiles('tests/scripts/*.sh', 'deploy/test') }}
          restore-keys: programs-${{ inputs.name }}-
      - run: ${{ inputs.run }}
        shell: bash
      # Also after a failure: an earlier release takes long to build.
      - if: ${{ !cancelled() && steps.programs.outputs.cache-hit != 'true' }}
        uses: actions/cache/save@v4
        with:
          path: /var/cache/skep-dev
          key: ${{ steps.programs.outputs.cache-primary-key }}
      - if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: failed-labs-${{ inputs.name }}
          path: target/failed-labs
          if-no-files-found: ignore
