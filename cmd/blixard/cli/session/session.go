package session

import (
	"context"
	"fmt"
	"io"
	"os"
	"os/signal"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/rpc/mtls"
)

// Session is the connection of one command to the cluster.
type Session struct {
	*client.Client
	*output.Terminal
	Flags *Flags
	// NoLocalFiles forbids reading the user's logins for registries.
	NoLocalFiles bool

	tls *mtls.TLS
	// parent is the context of the command. ctx is derived from it, and expires after timeLimit.
	ctx, parent context.Context
	cancel      context.CancelFunc
	began       time.Time
	timeLimit   time.Duration

	failoverChecked bool // see WarnWithoutFailover
}

// Opener opens the session of a command that checks its input first. The command must not
// close the session.
type Opener func() (*Session, error)

// Open connects to the servers in the flags, or to the local cluster. --timeout limits all
// calls of the session except streams, which use the context of the command.
func Open(ctx context.Context, flags *Flags, t *output.Terminal, node Demand, findNode NodeFinder) (*Session, error) {
	if flags.TimeLimit() <= 0 {
		return nil, failure.Usagef("--timeout must be greater than 0, got %s", flags.TimeLimit())
	}
	tls, knownServers, err := flags.credentials(node) // only a context and a token have servers
	if err != nil {
		return nil, err
	}

	userChoseServers := len(flags.Server) > 0
	if userChoseServers && node.HasFlags() {
		return nil, node.AlreadyRunningError()
	}
	if !userChoseServers {
		flags.Server = knownServers
	}
	if len(flags.Server) == 0 {
		limited, cancel := context.WithTimeout(ctx, flags.TimeLimit())
		defer cancel()
		local, err := findNode(limited, t, node)
		if err != nil {
			return nil, err
		}
		flags.Server = []string{local}
	}
	flags.Server, err = ParseServers(flags.Server)
	if err != nil {
		return nil, err
	}

	if len(knownServers) == 0 {
		return dial(ctx, flags, t, tls), nil
	}
	tls.ConfirmWith(knownServers)
	s := dial(ctx, flags, t, tls)
	s.keepServersCurrent(userChoseServers)
	s.renewCertificate()
	return s, nil
}

// dial returns a session with the servers of the flags, and starts its time limit.
func dial(ctx context.Context, flags *Flags, t *output.Terminal, tls *mtls.TLS) *Session {
	s := &Session{
		Client:   client.Dial(flags.Server, tls),
		Terminal: t,
		Flags:    flags,
		tls:      tls,
		parent:   ctx,
		began:    time.Now(),
		cancel:   func() {},
	}
	s.Interrupted = func(err error) {
		fmt.Fprintf(t.Err, "Waiting for an answer: %s\n", output.OneLine(failure.AsFailure(err).What))
	}
	if output.IsTerminal(t.Err) { // a script gets only the final error
		s.Delayed = explainDelayOnce(t.Err)
	}

	s.endAfter(flags.TimeLimit())
	t.OnAnswer = s.restartTimeout // time spent at a prompt does not count
	return s
}

// explainDelayOnce returns a function that prints the first refusal for which a command waits.
func explainDelayOnce(w io.Writer) func(error) {
	var once sync.Once
	return func(err error) {
		f := failure.AsFailure(err)
		if f.Code != failure.ExitNoQuorum {
			return
		}

		once.Do(func() {
			fmt.Fprintf(w, "Waiting for an answer: %s\n", output.OneLine(f.What))
			fmt.Fprintln(w, "'blixard cluster status' and 'blixard ps --stale' also work without a quorum.")
		})
	}
}

// Credentials returns those of the session, or nil at the socket of a node.
func (s *Session) Credentials() *mtls.TLS { return s.tls }

// Close closes the connections.
func (s *Session) Close() {
	s.cancel()
	s.Client.Close()
}

// renewalTimeout limits how long a command waits for a new certificate.
const renewalTimeout = 2 * time.Second

// renewCertificate replaces the certificate of a context if that is due. Servers accept the key at
// any date, so a failure is left to the next command.
func (s *Session) renewCertificate() {
	if s.tls.CA() == nil {
		return
	}
	subject := mtls.SubjectOf(s.tls.Certificate())
	if !s.tls.NeedsRenewal(subject, time.Now()) {
		return
	}

	ctx, cancel := context.WithTimeout(s.ctx, renewalTimeout)
	defer cancel()
	if login, err := s.API.Access.Login(ctx, &blixardv1.LoginRequest{}); err == nil {
		_ = s.tls.Renew([]byte(login.Certificates))
	}
}

// EndSignals returns the signals that end a command. They include SIGHUP, except for the daemon and
// under nohup.
func EndSignals(args []string) []os.Signal {
	ends := []os.Signal{os.Interrupt, syscall.SIGTERM}
	if !slices.Contains(args, "serve") && !signal.Ignored(syscall.SIGHUP) {
		ends = append(ends, syscall.SIGHUP)
	}
	return ends
}
