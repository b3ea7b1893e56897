# All that needs nixpkgs and its binary cache. The inputs follow their branches, as those of a new user do.
name: NixOS

on:
  schedule:
    - cron: "47 3 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  # Each host of a story mounts its own store at /nix, so the stories use the Nix of scripts/nix, which is Debian 13's.
  stories:
    uses: ./.github/workflows/run.yml
    with:
      name: nixos-stories
      command: >-
        mkdir /nix && groupadd -f kvm &&
        BLIXARD_NIXOS_INPUTS='nixpkgs=github:NixOS/nixpkgs/nixos-unstable microvm=github:microvm-nix/microvm.nix agenix=github:ryantm/agenix'
        BLIXARD_NIXOS_SUBSTITUTERS=https://cache.nixos.org
        scripts/test-slow e2e TestNixOSStory/nixos

  flake-check:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false

      - name: Make room for the store
        run: sudo rm -rf /usr/local/lib/android /usr/share/dotnet

      # The action also gives the builds access to KVM, which the NixOS test needs.
      - uses: cachix/install-nix-action@v31
        with:
          install_url: https://releases.nixos.org/nix/nix-2.28.3/install

      - run: nix flake check --print-build-logs --no-write-lock-file
