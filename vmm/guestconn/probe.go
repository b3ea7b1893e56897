package guestconn

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"strconv"
	"syscall"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// CheckHealth runs one agent, TCP or HTTP check, and returns nil if the guest is healthy.
func (a *Agents) CheckHealth(ctx context.Context, h *logv1.Health, run string) error {
	switch p := h.GetProbe().(type) {
	case *logv1.Health_Agent:
		return a.Ping(ctx, run)
	case *logv1.Health_Tcp:
		c, err := dialTCP(ctx, p.Tcp.Host, p.Tcp.Port)
		if err == nil {
			c.Close()
		}
		return err
	case *logv1.Health_Http:
		return probeHTTP(ctx, p.Http)
	}
	return fmt.Errorf("this version does not support the probe %T: %w", h.GetProbe(), errHostSide)
}

func dialTCP(ctx context.Context, host string, port uint32) (net.Conn, error) {
	return (&net.Dialer{}).DialContext(ctx, "tcp", net.JoinHostPort(host, strconv.FormatUint(uint64(port), 10)))
}

// preferContextError returns ctx's error if ctx has ended, and otherwise err.
func preferContextError(ctx context.Context, err error) error {
	if ctx.Err() != nil {
		return ctx.Err()
	}
	return err
}

func probeHTTP(ctx context.Context, p *logv1.HTTPProbe) error {
	url := "http://" + net.JoinHostPort(p.Host, strconv.FormatUint(uint64(p.Port), 10)) + p.Path
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return fmt.Errorf("%w: %w", err, errHostSide)
	}
	req.Header.Set("User-Agent", "blixard-probe")
	client := http.Client{
		Transport:     &http.Transport{DisableKeepAlives: true}, // and no proxy
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}
	r, err := client.Do(req)
	if err != nil {
		return preferContextError(ctx, err)
	}
	r.Body.Close()
	if want := int(p.Status); want != 0 && r.StatusCode != want || want == 0 && (r.StatusCode < 200 || r.StatusCode >= 400) {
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
