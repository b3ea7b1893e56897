# The defaults, and a flake-parts module by name.
name: minimal
nixos:
  flake_modules: [checks]
