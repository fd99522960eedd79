# What can fail without a commit: inputs that no run has tried, and new advisories.
name: Weekly

on:
  schedule:
    - cron: "17 4 * * 1"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  simulation:
    uses: ./.github/workflows/stages.yml
    with:
      name: simulation
      run: tests/scripts/simulate $((1000000 + 1000 * GITHUB_RUN_NUMBER)) 1000
  properties:
    uses: ./.github/workflows/stages.yml
    with:
      name: unit
      run: PROPTEST_RNG_SEED=${{ github.run_id }} deploy/test unit

  advisories:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v4
      - uses: EmbarkStudios/cargo-deny-action@v2
        with:
          command: check advisories
