# Runs steps of .ci/run for the other workflows, each as a job of its own.
name: Steps

on:
  workflow_call:
    inputs:
      steps:
        description: Names of steps, separated by spaces, or "gate" or "full"
        type: string
        default: gate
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
  list:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    outputs:
      names: ${{ steps.list.outputs.names }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - id: list
        env:
          STEPS: ${{ inputs.steps }}
        run: |
          read -ra steps <<<"$STEPS"
          names=$(.ci/run --list "${steps[@]}")
          echo "names=[\"${names//$'\n'/\",\"}\"]" >>"$GITHUB_OUTPUT"

  run:
    name: ${{ matrix.step }}
    needs: list
    strategy:
      fail-fast: false
      matrix:
        step: ${{ fromJSON(needs.list.outputs.names) }}
    runs-on: ubuntu-24.04
    timeout-minutes: 60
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
      - name: .ci/run ${{ matrix.step }}
        env:
          STEP: ${{ matrix.step }}
          SEED: ${{ inputs.seed }}
          DURATION: ${{ inputs.seconds }}
        # Root installs packages and creates network namespaces.
        run: |
          sudo env CI=true "PATH=$PATH" "REPLOG_SWEEP_SEED=$SEED" "REPLOG_SWEEP_SECONDS=$DURATION" .ci/run "$STEP"
