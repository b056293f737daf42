name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  checks:
    uses: ./.github/workflows/steps.yml
    with:
      steps: full
      seed: ${{ github.run_id }} # a rerun repeats the seeds
      seconds: "120"

  sequences: # every sequence of up to three operator-level faults, and samples of longer ones
    strategy:
      fail-fast: false
      matrix:
        family: [disks, machines]
        shard: [1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 16,
                17, 18, 19, 20, 21, 22, 23, 24, 25, 26, 27, 28, 29, 30, 31, 32]
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: "3.11"
      - run: pip install -e '.[speed,test]'
      - run: >-
          python -m tests.simulation.sequences --depth 3 --seed "$GITHUB_RUN_ID"
          --family ${{ matrix.family }} --shard ${{ matrix.shard }}/32
