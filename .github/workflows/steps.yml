# Runs steps of .ci/run for the other workflows.
name: Steps

on:
  workflow_call:
    inputs:
      steps:
        description: Names of steps, separated by spaces. Empty means the usual ones.
        type: string
        default: ""
      seed:
        description: The first seed of each search
        type: string
        default: ""
      seconds:
        description: The duration of each search
        type: string
        default: ""

permissions:
  contents: read

jobs:
  run:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # the upgrade tests run earlier releases
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: "3.11"
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - name: .ci/run ${{ inputs.steps }}
        env:
          STEPS: ${{ inputs.steps }}
          SEED: ${{ inputs.seed }}
          DURATION: ${{ inputs.seconds }}
        # Root installs packages and creates network namespaces.
        run: |
          read -ra steps <<<"$STEPS"
          sudo env CI=true "PATH=$PATH" "REPLOG_SWEEP_SEED=$SEED" "REPLOG_SWEEP_SECONDS=$DURATION" .ci/run "${steps[@]}"
