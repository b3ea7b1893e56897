# A user's flake.
name: theirs
flake:
  ref: github:me/infra?dir=vms
  attribute: web
