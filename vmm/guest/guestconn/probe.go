package guestconn

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"strconv"
	"strings"
	"syscall"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/guest/agent"
)

// Dialer opens a connection to a guest, like net.Dialer.DialContext.
type Dialer func(ctx context.Context, network, address string) (net.Conn, error)

// CheckHealth runs one check, and returns nil if the guest is healthy.
func (a *Agents) CheckHealth(ctx context.Context, h *blixardv1.Health, run string, dial Dialer) error {
	usesNetwork := h.GetTcp() != nil || h.GetHttp() != nil
	hasHost := h.GetTcp().GetHost() != "" || h.GetHttp().GetHost() != ""
	if usesNetwork && !hasHost { // an empty host would mean this host
		return errors.New("the cluster has not chosen the VM's address: give the health check a host")
	}

	switch p := h.GetProbe().(type) {
	case *blixardv1.Health_Agent:
		return a.Ping(ctx, run)
	case *blixardv1.Health_Command:
		return a.WithConn(ctx, run, func(c *agent.Client) error { return probeCommand(ctx, c, p.Command.Argv) })
	case *blixardv1.Health_Tcp:
		c, err := dial(ctx, "tcp", net.JoinHostPort(p.Tcp.Host, strconv.FormatUint(uint64(p.Tcp.Port), 10)))
		if err == nil {
			c.Close()
		}
		return err
	case *blixardv1.Health_Http:
		return probeHTTP(ctx, p.Http, dial)
	}
	return fmt.Errorf("this version does not support the probe %T: %w", h.GetProbe(), errHostSide)
}

// Inspect executes a Probe with Inspect, for the VM in a run directory.
func (a *Agents) Inspect(ctx context.Context, action vmm.Action, run string) vmm.Done {
	ctx, cancel := context.WithTimeout(ctx, agentCallTimeout)
	defer cancel()
	d := vmm.Done{Action: action.ID, UID: action.Instance.UID}
	err := a.WithConn(ctx, run, func(c *agent.Client) error {
		s, err := c.ListSockets(ctx)
		d.Sockets = vmm.Sockets(s)
		return err
	})
	if err != nil {
		d.Err = err.Error()
	}
	return d
}

// ErrNoCommand marks a check whose command the agent has not started, perhaps because the guest still boots.
var ErrNoCommand = errors.New("the guest did not start the command")

func probeCommand(ctx context.Context, c *agent.Client, argv []string) error {
	var exit agent.Exit
	var output tail
	started := false
	s, err := c.Exec(ctx, agent.Command{Argv: argv})
	if err == nil {
		_ = s.CloseInput() // Wait returns the error
		exit, err = s.Wait(agent.Output{Started: func() error { started = true; return nil }, Stdout: &output, Stderr: &output})
	}

	text := agent.Printable(cmp.Or(exit.Message, strings.TrimSpace(string(output))))
	switch {
	case err != nil && !started:
		return fmt.Errorf("%w: %w", ErrNoCommand, preferContextError(ctx, err))
	case err != nil:
		return preferContextError(ctx, err)
	case exit.Code != 0:
		return errors.New(strings.TrimSuffix(fmt.Sprintf("the command ended with exit code %d: %s", exit.Code, text), ": "))
	}
	return nil
}

// tail keeps the end of a command's output.
type tail []byte

func (t *tail) Write(p []byte) (int, error) {
	const kept = 300
	*t = append(*t, p...)
	*t = (*t)[max(0, len(*t)-kept):]
	return len(p), nil
}

// preferContextError returns ctx's error if ctx has ended, and otherwise err.
func preferContextError(ctx context.Context, err error) error {
	if ctx.Err() != nil {
		return ctx.Err()
	}
	return err
}

func probeHTTP(ctx context.Context, p *blixardv1.HTTPProbe, dial Dialer) error {
	url := "http://" + net.JoinHostPort(p.Host, strconv.FormatUint(uint64(p.Port), 10)) + p.Path
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return fmt.Errorf("%w: %w", err, errHostSide)
	}
	req.Header.Set("User-Agent", "blixard-probe")

	client := http.Client{
		Transport:     &http.Transport{DialContext: dial, DisableKeepAlives: true}, // and no proxy
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}
	r, err := client.Do(req)
	if err != nil {
		return preferContextError(ctx, err)
	}
	r.Body.Close()

	healthy := r.StatusCode >= 200 && r.StatusCode < 400
	if p.Status != 0 {
		healthy = r.StatusCode == int(p.Status)
	}
	if !healthy {
		return fmt.Errorf("GET %s returned %s", url, r.Status)
	}
	return nil
}

// errHostSide marks a failure of this host, not of the guest.
var errHostSide = errors.New("the probe could not run")

// CausedByHost reports whether a probe failed on this host, before it reached the guest.
func CausedByHost(err error) bool {
	for _, e := range []error{
		errHostSide, syscall.EMFILE, syscall.ENFILE, syscall.ENOMEM, syscall.ENOBUFS, syscall.EADDRNOTAVAIL, syscall.ENETUNREACH,
		syscall.EACCES, syscall.EPERM, syscall.ENOENT, syscall.EAGAIN,
	} {
		if errors.Is(err, e) {
			return true
		}
	}
	return false
}
