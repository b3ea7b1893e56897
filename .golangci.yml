# scripts/lint runs golangci-lint with this file. It starts from the standard linters, and each one that
# is switched off has its reason. An exception in the code is //nolint:LINTER // REASON.
version: "2"

linters:
  default: standard # govet, ineffassign, staticcheck, unused, errcheck
  enable:
    - bidichk
    - copyloopvar
    - durationcheck
    - gocheckcompilerdirectives
    - misspell
    - nolintlint
    - reassign
    - unconvert
  disable:
    - errcheck # the errors of printing, of clean-up after a failure, and of closing a file that was only read are ignored on purpose
  settings:
    misspell:
      ignore-rules: [substituters] # a term of Nix
    nolintlint:
      require-explanation: true
      require-specific: true
    staticcheck:
      checks:
        - all
        - -QF* # optional refactorings for editors, not faults
        - -ST1000 # TestPackagesHaveDocComments checks package comments
        - -ST1003 # names such as Uid and VmLease follow the generated protobuf code
        - -ST1020 # one doc comment may introduce several short methods
        - -ST1021 # the same for types
        - -ST1022 # the same for constants and variables

issues:
  max-issues-per-linter: 0
  max-same-issues: 0
