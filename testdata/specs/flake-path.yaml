# A whole path in a user's flake.
name: path
memory: 256MiB
flake:
  ref: git+https://example.org/infra
  attribute: packages.x86_64-linux.web-1
