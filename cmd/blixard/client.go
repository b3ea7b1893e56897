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

	"github.com/blixard/blixard/cmd/blixard/daemon"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/rpc/mtls"
)

// session is one command's talk with the cluster.
type session struct {
	*client.Client
	*terminal
	g   *Globals
	tls *mtls.TLS
	// ctx ends after patience, or with parent, the command's own.
	ctx, parent context.Context
	cancel      context.CancelFunc
	began       time.Time
	patience    time.Duration
}

// defaultPatience is --timeout where it is not given.
const defaultPatience = 2 * time.Minute

// timeout is what the user said, or what is usual.
func (g *Globals) timeout() time.Duration {
	if g.Timeout == nil {
		return defaultPatience
	}
	return *g.Timeout
}

// open connects as the flags say. Everything that the session does ends with
// --timeout, except for streams: they use the command's own context.
func open(g *Globals, t *terminal, ctx context.Context) (*session, error) {
	if g.timeout() <= 0 {
		return nil, failure.Usagef("--timeout must be greater than 0, got %s", g.timeout())
	}
	tls, servers, err := g.credentials()
	if err != nil {
		return nil, err
	}
	if len(g.Server) == 0 {
		g.Server = servers
	}
	if len(g.Server) == 0 {
		limited, cancel := context.WithTimeout(ctx, g.timeout())
		defer cancel()
		local := newLocalCluster(t)
		local.node = g.node
		server, err := local.find(limited, g.local)
		if err != nil {
			return nil, err
		}
		g.Server = []string{server}
	}
	if g.Server, err = addresses(g.Server); err != nil {
		return nil, err
	}
	s := &session{Client: client.Dial(g.Server, tls), terminal: t, g: g, tls: tls, parent: ctx, began: time.Now(), cancel: func() {}}
	s.Interrupted = func(err error) {
		fmt.Fprintf(t.err, "Waiting for an answer: %s\n", oneLine(failure.AsFailure(err).What))
	}
	s.endAfter(g.timeout())
	t.answered = func() { // the time that the user thought about it does not count
		s.began = time.Now()
		s.endAfter(s.patience)
	}
	return s, nil
}

// endAfter sets when the session ends, counted from its beginning.
func (s *session) endAfter(d time.Duration) {
	s.cancel()
	s.patience = d
	s.ctx, s.cancel = context.WithDeadlineCause(s.parent, s.began.Add(d), errTimeout(d))
}

// allow gives the session more time, unless its user said how long it may take.
func (s *session) allow(d time.Duration) {
	if s.g.Timeout == nil && d > s.patience {
		s.endAfter(d)
	}
}

// addresses completes what --server says. Without a port, the default port is meant.
func addresses(given []string) ([]string, error) {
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

// change runs one mutation under the user's request id, or under a new one, and
// returns errors with the id.
func (s *session) change(do func(requestID string) error) error {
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

// each carries out one change for each name. Some failing is exit code 7, all
// failing the code of the first.
func (s *session) each(names []string, do func(name string) error) error {
	if len(names) > 1 && s.g.RequestID != "" {
		return failure.Usagef("--request-id identifies one change, but the command has %d names", len(names))
	}
	return s.collect(names, func(name string) error {
		if name != names[0] && errors.Is(s.ctx.Err(), context.DeadlineExceeded) {
			return &failure.Failure{Code: failure.ExitTimeout, What: name + " was not changed",
				Why: fmt.Sprintf("the time limit of %s for all names was reached", s.patience), Next: "increase --timeout, or use fewer names"}
		}
		return do(name)
	})
}

// collect does something for each name, tells what fails, and sums it up.
func (s *session) collect(names []string, do func(name string) error) error {
	var first error
	failed := 0
	for _, n := range names {
		if err := do(n); err != nil {
			failed++
			if errors.Is(s.ctx.Err(), context.Canceled) {
				return err // nobody waits for the others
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
