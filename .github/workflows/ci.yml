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
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0 # tests run released versions from the history
          persist-credentials: false
      - name: Prepare the disposable runner's kernel
        run: |
          # The kernel does not load this module on demand.
          sudo modprobe br_netfilter
          # Even in a privileged container, AppArmor restricts user namespaces, and confines tcpdump by its path.
          sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
          sudo aa-teardown || echo "::warning::some AppArmor profiles are still loaded"
      # The scripts fetch from Debian's mirrors, and the lab needs namespaces, cgroups and eBPF. A job's `container:`
      # would start before the step above, and get the runner's Docker socket. /tmp is a volume, because the lab's
      # engines cannot put their overlays on the container's overlay.
      - name: Run the step in Debian
        env:
          STEP: ${{ matrix.step }}
        run: |
          docker run --privileged --init --cgroupns=host --tmpfs /dev/shm:exec --volume /tmp \
            --volume /lib/modules:/lib/modules:ro \
            --volume "$PWD:/tulle" --workdir /tulle debian:12 sh -ec "
              apt-get update
              apt-get install --yes --no-install-recommends ca-certificates git make
              git config --system safe.directory '*'
              exec .ci/run $STEP"
      - uses: actions/upload-artifact@v4
        if: failure() || cancelled() # a timeout cancels the job
        with:
          name: ${{ matrix.step }}
          path: build/ci/*.log
