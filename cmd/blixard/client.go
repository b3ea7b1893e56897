package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/blixard/blixard/cmd/blixard/local"

	"github.com/blixard/blixard/cmd/blixard/daemon"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/rpc/mtls"
)

// session is the connection of one command to the cluster.
type session struct {
	*client.Client
	*terminal
	g   *Globals
	tls *mtls.TLS
	// parent is the context of the command. ctx is derived from it, and expires after timeLimit.
	ctx, parent context.Context
	cancel      context.CancelFunc
	began       time.Time
	timeLimit   time.Duration
}

// defaultTimeout is the default of --timeout.
const defaultTimeout = 2 * time.Minute

func (g *Globals) timeoutOrDefault() time.Duration {
	if g.Timeout == nil {
		return defaultTimeout
	}
	return *g.Timeout
}

// openSession connects to the servers in the flags, or to the local cluster. --timeout limits all
// calls of the session except streams, which use the context of the command.
func openSession(g *Globals, t *terminal, ctx context.Context) (*session, error) {
	if g.timeoutOrDefault() <= 0 {
		return nil, failure.Usagef("--timeout must be greater than 0, got %s", g.timeoutOrDefault())
	}
	tls, servers, err := g.credentials()
	if err != nil {
		return nil, err
	}
	if flags := g.node.serveFlags(); len(flags) > 0 && len(g.Server) > 0 {
		return nil, local.AlreadyRunningError(flags)
	}
	if len(g.Server) == 0 {
		g.Server = servers
	}
	if len(g.Server) == 0 {
		limited, cancel := context.WithTimeout(ctx, g.timeoutOrDefault())
		defer cancel()
		server, err := localMachine(t).FindOrStart(limited, local.Demand{Policy: g.local, NoInit: g.node != nil, Flags: g.node.serveFlags()})
		if err != nil {
			return nil, err
		}
		g.Server = []string{server}
	}
	if g.Server, err = parseServers(g.Server); err != nil {
		return nil, err
	}
	s := &session{Client: client.Dial(g.Server, tls), terminal: t, g: g, tls: tls, parent: ctx, began: time.Now(), cancel: func() {}}
	s.Interrupted = func(err error) {
		fmt.Fprintf(t.err, "Waiting for an answer: %s\n", oneLine(failure.AsFailure(err).What))
	}
	s.endAfter(g.timeoutOrDefault())
	t.onAnswer = func() { // time spent at a prompt does not count
		s.began = time.Now()
		s.endAfter(s.timeLimit)
	}
	if len(servers) > 0 { // of a context or a token
		s.renewCertificate()
	}
	return s, nil
}

// endAfter sets the deadline of the session to d after its start.
func (s *session) endAfter(d time.Duration) {
	s.cancel()
	s.timeLimit = d
	s.ctx, s.cancel = context.WithDeadlineCause(s.parent, s.began.Add(d), errTimeout(d))
}

// extendTimeout raises the time limit to d, unless the user has set --timeout.
func (s *session) extendTimeout(d time.Duration) {
	if s.g.Timeout == nil && d > s.timeLimit {
		s.endAfter(d)
	}
}

// parseServers validates the values of --server, and adds the default port where it is missing.
func parseServers(given []string) ([]string, error) {
	var list []string
	for _, a := range given {
		if a = strings.TrimSpace(a); a == "" {
			continue
		}
		if path, ok := strings.CutPrefix(a, client.UnixScheme); ok {
			if !filepath.IsAbs(path) {
				return nil, failure.Usagef("--server %s: want unix:///PATH, with an absolute path", a)
			}
			list = append(list, a)
			continue
		}
		host, port, err := net.SplitHostPort(a)
		if err != nil {
			host, port = strings.Trim(a, "[]"), daemon.DefaultPort
		}
		if n, err := strconv.ParseUint(port, 10, 16); err != nil || n == 0 || strings.ContainsAny(host, "/ ") {
			return nil, failure.Usagef("--server %s: want HOST:PORT, such as 10.0.0.1:%s", a, daemon.DefaultPort)
		}
		list = append(list, net.JoinHostPort(host, port))
	}
	if len(list) == 0 {
		return nil, failure.Usagef("--server is empty: want HOST:PORT, such as 10.0.0.1:%s", daemon.DefaultPort)
	}
	return list, nil
}

func (s *session) close() {
	s.cancel()
	s.Client.Close()
}

func errTimeout(d time.Duration) error { return fmt.Errorf("not done within %s", d) }

// runChange runs one mutation with the user's request id or a new one. Errors include the id.
func (s *session) runChange(do func(requestID string) error) error {
	named := func(id string) error {
		if err := do(id); err != nil {
			return &failure.RequestError{Id: id, Err: err}
		}
		return nil
	}
	if s.g.RequestID != "" {
		return named(s.g.RequestID)
	}
	return s.Change(s.ctx, named)
}

// changeEach is like forEachName for mutations, but rejects --request-id with several names, and
// fails the remaining names after the time limit.
func (s *session) changeEach(names []string, do func(name string) error) error {
	if len(names) > 1 && s.g.RequestID != "" {
		return failure.Usagef("--request-id identifies one change, but the command has %d names", len(names))
	}
	return s.forEachName(names, func(name string) error {
		if name != names[0] && errors.Is(s.ctx.Err(), context.DeadlineExceeded) {
			return &failure.Failure{Code: failure.ExitTimeout, What: name + " was not changed",
				Why: fmt.Sprintf("the time limit of %s for all names was reached", s.timeLimit), Next: "increase --timeout, or use fewer names"}
		}
		return do(name)
	})
}

// forEachName calls do for each name, prints the failures, and returns one error. The exit code is 7
// if some names failed, and that of the first failure if all did.
func (s *session) forEachName(names []string, do func(name string) error) error {
	var first error
	failed := 0
	for _, n := range names {
		if err := do(n); err != nil {
			failed++
			if errors.Is(s.ctx.Err(), context.Canceled) {
				return err // interrupted: skip the remaining names
			}
			if first == nil {
				first = err
			}
			if len(names) > 1 {
				failure.Explain(s.err, err, "")
			}
		}
	}
	switch {
	case failed == 0:
		return nil
	case len(names) == 1:
		return first
	}
	code := failure.ExitPartial
	if failed == len(names) {
		code = failure.AsFailure(first).Code
	}
	return &failure.Failure{Code: code, What: fmt.Sprintf("%d of %d failed", failed, len(names))}
}
