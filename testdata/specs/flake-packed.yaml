# A directory with a flake, packed.
name: packed
flake:
  packed: ../runner-flake
