package guestconn

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"strconv"
	"strings"
	"syscall"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/guest/agent"
)

// Dialer opens a connection to a guest, like net.Dialer.DialContext.
type Dialer func(ctx context.Context, network, address string) (net.Conn, error)

// CheckHealth runs one check, and returns nil if the guest is healthy. container is empty for a whole VM.
func (a *Agents) CheckHealth(ctx context.Context, health *blixardv1.Health, run, container string, dial Dialer) error {
	usesNetwork := health.GetTcp() != nil || health.GetHttp() != nil
	hasHost := health.GetTcp().GetHost() != "" || health.GetHttp().GetHost() != ""
	if usesNetwork && !hasHost { // an empty host would mean this host
		return errors.New("the cluster has not chosen the VM's address: give the health check a host")
	}

	switch probe := health.GetProbe().(type) {
	case *blixardv1.Health_Agent:
		return a.Ping(ctx, run)
	case *blixardv1.Health_Command:
		return a.WithConn(ctx, run, func(c *agent.Client) error {
			return runCommand(ctx, c.Container(container), probe.Command.Argv)
		})
	case *blixardv1.Health_Tcp:
		return probeTCP(ctx, joinHostPort(probe.Tcp.Host, probe.Tcp.Port), dial)
	case *blixardv1.Health_Http:
		return probeHTTP(ctx, probe.Http, dial)
	}
	return fmt.Errorf("this version does not support the probe %T: %w", health.GetProbe(), errHostSide)
}

// ListSockets returns the servers in the VM with a run directory. container is empty for a whole VM.
func (a *Agents) ListSockets(ctx context.Context, run, container string) (sockets agent.Sockets, err error) {
	ctx, cancel := context.WithTimeout(ctx, agentCallTimeout)
	defer cancel()

	err = a.WithConn(ctx, run, func(c *agent.Client) (err error) {
		sockets, err = c.Container(container).ListSockets(ctx)
		return err
	})
	return sockets, err
}

// ErrNoCommand marks a check whose command the agent has not started, perhaps because the guest still boots.
var ErrNoCommand = errors.New("the guest did not start the command")

// RunCommand runs a program in the VM with a run directory. The error is an [*ExitError] if the program has failed.
func (a *Agents) RunCommand(ctx context.Context, run string, argv []string) error {
	return a.WithConn(ctx, run, func(c *agent.Client) error { return runCommand(ctx, c, argv) })
}

func runCommand(ctx context.Context, c *agent.Client, argv []string) error {
	session, err := c.Exec(ctx, agent.Command{Argv: argv})
	if err != nil {
		return fmt.Errorf("%w: %w", ErrNoCommand, preferContextError(ctx, err))
	}
	_ = session.CloseInput() // Wait returns the error

	var output tail
	started := false
	onStart := func() error {
		started = true
		return nil
	}
	exit, err := session.Wait(agent.Output{Started: onStart, Stdout: &output, Stderr: &output})
	if err != nil && !started {
		return fmt.Errorf("%w: %w", ErrNoCommand, preferContextError(ctx, err))
	}
	if err != nil {
		return preferContextError(ctx, err)
	}

	if exit.Code != 0 {
		return &ExitError{exit, output}
	}
	return nil
}

// ExitError is the end of a command that has failed.
type ExitError struct {
	exit   agent.Exit
	output tail
}

// Error has the agent's message, or else the end of the output.
func (e *ExitError) Error() string {
	details := e.exit.Message
	if details == "" {
		details = strings.TrimSpace(string(e.output))
	}
	text := fmt.Sprintf("the command ended with exit code %d: %s", e.exit.Code, agent.Printable(details))
	return strings.TrimSuffix(text, ": ") // there may be no details
}

// WasKilled reports whether a signal has ended the command.
func (e *ExitError) WasKilled() bool { return e.exit.Code > 128 }

// tail keeps the end of a command's output.
type tail []byte

func (t *tail) Write(p []byte) (int, error) {
	const kept = 300
	*t = append(*t, p...)
	if excess := len(*t) - kept; excess > 0 {
		*t = (*t)[excess:]
	}
	return len(p), nil
}

// preferContextError returns ctx's error if ctx has ended, and otherwise err.
func preferContextError(ctx context.Context, err error) error {
	if ctx.Err() != nil {
		return ctx.Err()
	}
	return err
}

func joinHostPort(host string, port uint32) string {
	return net.JoinHostPort(host, strconv.FormatUint(uint64(port), 10))
}

func probeTCP(ctx context.Context, address string, dial Dialer) error {
	conn, err := dial(ctx, "tcp", address)
	if err != nil {
		return err
	}
	conn.Close()
	return nil
}

func probeHTTP(ctx context.Context, probe *blixardv1.HTTPProbe, dial Dialer) error {
	url := "http://" + joinHostPort(probe.Host, probe.Port) + probe.Path
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return fmt.Errorf("%w: %w", err, errHostSide)
	}
	req.Header.Set("User-Agent", "blixard-probe")

	const maxHeaderBytes = 64 << 10 // a guest chooses the answer, and the daemon holds it in memory
	client := http.Client{
		Transport:     &http.Transport{DialContext: dial, DisableKeepAlives: true, MaxResponseHeaderBytes: maxHeaderBytes}, // and no proxy
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}
	response, err := client.Do(req)
	if err != nil {
		return preferContextError(ctx, err)
	}
	response.Body.Close()

	healthy := response.StatusCode >= 200 && response.StatusCode < 400
	if probe.Status != 0 {
		healthy = response.StatusCode == int(probe.Status)
	}
	if !healthy {
		return fmt.Errorf("GET %s returned %s", url, response.Status)
	}
	return nil
}

// errHostSide marks a failure of this host, not of the guest.
var errHostSide = errors.New("the probe could not run")

var hostErrors = []error{
	errHostSide,
	syscall.EMFILE, syscall.ENFILE, syscall.ENOMEM, syscall.ENOBUFS, syscall.EAGAIN,
	syscall.EADDRNOTAVAIL, syscall.ENETUNREACH,
	syscall.EACCES, syscall.EPERM, syscall.ENOENT,
}

// CausedByHost reports whether a probe failed on this host, before it reached the guest.
func CausedByHost(err error) bool {
	for _, hostErr := range hostErrors {
		if errors.Is(err, hostErr) {
			return true
		}
	}
	return false
}
