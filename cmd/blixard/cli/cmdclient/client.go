package cmdclient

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

// Client is the connection of one command to the cluster.
type Client struct {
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

// Opener opens the client of a command that checks its input first. The command must not
// close the client.
type Opener func() (*Client, error)

// Open connects to the servers in the flags, or to the local cluster. --timeout limits all
// calls of the client except streams, which use the context of the command.
func Open(ctx context.Context, flags *Flags, t *output.Terminal, node Demand, findNode NodeFinder) (*Client, error) {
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
	cli := dial(ctx, flags, t, tls)
	cli.keepServersCurrent(userChoseServers)
	cli.renewCertificate()
	return cli, nil
}

// dial returns a client with the servers of the flags, and starts its time limit.
func dial(ctx context.Context, flags *Flags, t *output.Terminal, tls *mtls.TLS) *Client {
	cli := &Client{
		Client:   client.Dial(flags.Server, tls),
		Terminal: t,
		Flags:    flags,
		tls:      tls,
		parent:   ctx,
		began:    time.Now(),
		cancel:   func() {},
	}
	cli.Interrupted = func(err error) {
		fmt.Fprintf(t.Err, "Waiting for an answer: %s\n", output.OneLine(failure.AsFailure(err).What))
	}
	if output.IsTerminal(t.Err) { // a script gets only the final error
		cli.Delayed = explainDelayOnce(t.Err)
	}

	cli.endAfter(flags.TimeLimit())
	t.OnAnswer = cli.restartTimeout // time spent at a prompt does not count
	return cli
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

// Credentials returns those of the client, or nil at the socket of a node.
func (cli *Client) Credentials() *mtls.TLS { return cli.tls }

// Close closes the connections.
func (cli *Client) Close() {
	cli.cancel()
	cli.Client.Close()
}

// renewalTimeout limits how long a command waits for a new certificate.
const renewalTimeout = 2 * time.Second

// renewCertificate replaces the certificate of a context if that is due. Servers accept the key at
// any date, so a failure is left to the next command.
func (cli *Client) renewCertificate() {
	if cli.tls.CA() == nil {
		return
	}
	subject := mtls.SubjectOf(cli.tls.Certificate())
	if !cli.tls.NeedsRenewal(subject, time.Now()) {
		return
	}

	ctx, cancel := context.WithTimeout(cli.ctx, renewalTimeout)
	defer cancel()
	if login, err := cli.API.Access.Login(ctx, &blixardv1.LoginRequest{}); err == nil {
		_ = cli.tls.Renew([]byte(login.Certificates))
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
