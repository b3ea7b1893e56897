# Runs one command as root on Debian, whose packages the scripts install. The other workflows call this one.
name: Run on Debian

on:
  workflow_call:
    inputs:
      name:
        description: The name under which the reports are stored.
        type: string
        required: true
      command:
        description: A line for bash.
        type: string
        required: true

permissions:
  contents: read

jobs:
  run:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
          fetch-depth: 0 # scripts/build-previous builds the commit of a release

      # Without micromamba, the site and the tests with Compose, Caddy or S3 would be skipped.
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-version: 2.9.0-0
          micromamba-binary-path: ${{ runner.temp }}/bin/micromamba
          init-shell: none

      - name: Prepare the runner
        run: |
          # The images, the disks of guests and Go's cache need the space.
          sudo rm -rf /usr/local/lib/android /usr/share/dotnet
          # Unlike Debian, Ubuntu restricts user namespaces, which nodes without root use.
          sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0

      - name: Run ${{ inputs.name }}
        env:
          COMMAND: ${{ inputs.command }}
        run: |
          options=(
            --privileged                    # for namespaces, mounts and taps
            --init                          # tests wait for the end of orphans, which process 1 must reap
            --cgroupns host                 # a cgroup with processes can't give controllers to those of VMs
            --volume /dev:/dev              # KVM, and loop devices that appear after the start
            --env BLIXARD_KVM=yes           # tests emulate their guests by default
            --volume /tmp --volume /var/tmp # tests put overlays there, which the container's own overlay can't hold
            --volume "$RUNNER_TEMP/bin/micromamba:/usr/local/bin/micromamba:ro"
            --volume "$PWD:/blixard" --workdir /blixard
          )
          docker run --rm "${options[@]}" golang:1.27-bookworm bash -ec "
            git config --system --add safe.directory /blixard
            scripts/setup --packages shellcheck xz-utils
            micromamba create -qy -p /opt/tools --override-channels -c conda-forge nodejs=26 python=3.15
            export PATH=/opt/tools/bin:\$PATH
            $COMMAND"

      - name: Make the reports readable
        if: ${{ !cancelled() }}
        run: sudo chown -R "$USER" .

      - uses: actions/upload-artifact@v4
        if: ${{ !cancelled() }}
        with:
          name: ${{ inputs.name }}
          if-no-files-found: ignore
          overwrite: true
          path: |
            soak
            torture
            web/test-results
