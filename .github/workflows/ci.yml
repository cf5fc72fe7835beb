# One job for each step of .ci/run: the gate for every change, and all steps at night.
# This workflow passes actionlint, but it has not run on GitHub yet.
name: CI

on:
  pull_request:
  push:
    branches: [main]
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  plan:
    runs-on: ubuntu-24.04
    outputs:
      steps: ${{ steps.list.outputs.steps }}
    steps:
      - uses: actions/checkout@v4
      - id: list
        run: |
          case $GITHUB_EVENT_NAME in
            pull_request | push) groups='gate' ;;
            *) groups='gate|nightly' ;;
          esac
          steps=$(.ci/run list | sed -nE "s/^($groups): //p" | xargs | jq --raw-input --compact-output 'split(" ")')
          echo "steps=$steps" >>"$GITHUB_OUTPUT"

  step:
    name: ${{ matrix.step }}
    needs: plan
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    strategy:
      fail-fast: false
      matrix:
        step: ${{ fromJSON(needs.plan.outputs.steps) }}
    container:
      # The scripts fetch from Debian's mirrors, and the lab needs namespaces, cgroups and eBPF.
      image: debian:12
      options: --privileged --init --cgroupns=host --tmpfs /dev/shm:exec
      volumes:
        - /tmp # the lab's engines cannot put their overlays on the container's overlay
    steps:
      - run: apt-get update && apt-get install --yes --no-install-recommends bzip2 ca-certificates git make
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0 # tests run released versions from the history
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - run: git config --system safe.directory "$GITHUB_WORKSPACE" && .ci/run "$STEP"
        env:
          STEP: ${{ matrix.step }}
      - uses: actions/upload-artifact@v4
        if: failure()
        with:
          name: ${{ matrix.step }}
          path: build/ci/*.log
