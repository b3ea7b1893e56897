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
    - gocritic
    - misspell
    - nolintlint
    - reassign
    - unconvert
  exclusions:
    rules:
      # A test fails by its assertions, and its data is temporary.
      - linters: [errcheck]
        path: _test\.go$|^cmd/blixard/e2e/[^/]*$
      # A deferred Close is for what was only read, or for the way out after a failure.
      # Code that writes a file also checks its Sync or its Close.
      - linters: [errcheck]
        source: '^\s*defer .*\.Close\('
  settings:
    errcheck:
      # Any other error is handled, or dropped visibly with "_ =".
      exclude-functions:
        # Printing: a program can't report that its output is gone.
        - fmt.Fprint
        - fmt.Fprintf
        - fmt.Fprintln
        - (*text/tabwriter.Writer).Flush
        # A deadline fails only on a closed connection, and then the next read or write fails too.
        - (net.Conn).SetDeadline
        - (net.Conn).SetReadDeadline
        - (net.Conn).SetWriteDeadline
        - (*net.conn).SetDeadline
        - (*net.conn).SetReadDeadline
        - (*net.conn).SetWriteDeadline
        # Closing a connection, a pipe, a reader or a directory loses no stored data.
        - (net.Conn).Close
        - (*net.conn).Close
        - (net.Listener).Close
        - (*net.UnixListener).Close
        - (*net.TCPListener).Close
        - (net.PacketConn).Close
        - (*crypto/tls.Conn).Close
        - (io.ReadCloser).Close
        - (*io.PipeReader).Close
        - (*io.PipeWriter).Close
        - (*io.PipeWriter).CloseWithError
        - (*io.PipeReader).CloseWithError
        - (*os.Root).Close
    gocritic:
      disable-all: true
      enabled-checks: [initClause] # a bare call in the head of an if or a switch; cmd/blixard-lint has the other habits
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
