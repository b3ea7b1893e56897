name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  slow:
    strategy:
      fail-fast: false
      matrix:
        shard: [1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 16, 17, 18,
                19, 20, 21, 22, 23, 24, 25, 26, 27, 28, 29, 30, 31, 32, 33, 34, 35, 36]
    uses: ./.github/workflows/run.yml
    with:
      name: shard-${{ matrix.shard }}
      command: scripts/test-slow --shard ${{ matrix.shard }}/${{ strategy.job-total }}

  # Each night has seeds that no earlier night had.
  soak:
    uses: ./.github/workflows/run.yml
    with:
      name: soak
      command: scripts/soak coverage 5000 soak $((100000000 + 5000 * ${{ github.run_number }}))

  torture:
    uses: ./.github/workflows/run.yml
    with:
      name: torture
      command: scripts/torture --minutes 40
