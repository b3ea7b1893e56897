package caddy

import (
	"bufio"
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"strings"
	"sync"
	"time"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

const (
	probeTimeout = 10 * time.Second
	maxProbes    = 64 // at once
	// maxAge is how long the result for a certificate is kept. Each probe may cause a renewal, whose failures the CA counts.
	maxAge         = time.Hour
	maxHeaderBytes = 1 << 20
)

// Guest is a running ingress. Nothing that it sends is trusted.
type Guest struct {
	// Dial connects to one of its TCP ports.
	Dial func(ctx context.Context, port uint16) (net.Conn, error)
	// ReadLog returns the end of its log, or nothing.
	ReadLog func() []byte
}

// Inspector probes the ingress of a host. A probe also makes Caddy order or renew the certificate of a site that has no
// other visitors. The zero value is ready, and safe for concurrent use.
type Inspector struct {
	mu      sync.Mutex
	results map[string]result
}

type result struct {
	status  *blixardv1.DomainStatus
	expires time.Time
}

// probe is what a client has got for one name.
type probe struct {
	dialErr     error
	certificate *x509.Certificate // nil if the handshake has failed
	requestErr  error
}

// Inspect returns the statuses of domains within 10 s, except those that it could not probe. A name is [http://]NAME[/PATH].
// Inspect returns an error if the guest accepts no connection. With cached, it sends no HTTP request, and results may be an hour old.
func (in *Inspector) Inspect(ctx context.Context, guest Guest, names []string, cached bool) (map[string]*blixardv1.DomainStatus, error) {
	if len(names) == 0 && !cached {
		return nil, guest.checkListens(ctx)
	}

	statuses := map[string]*blixardv1.DomainStatus{}
	due := names
	if cached {
		statuses, due = in.recall(names, guest.orderReader())
	}

	// The log is read after the probes, because they may cause orders.
	readOrders := guest.orderReader()
	var dialErr error
	for i, v := range guest.probeAll(ctx, due, !cached) {
		if v.dialErr != nil {
			dialErr = v.dialErr
			continue
		}

		name := due[i]
		status := &blixardv1.DomainStatus{}
		if domain, _ := bootspec.ParseDomain(name); !domain.Plain {
			status = statusOf(domain.Name, v.certificate, readOrders()[domain.Name], time.Now())
			in.remember(domain.Name, status)
		}
		if v.requestErr != nil && status.Reason == "" {
			status = withoutAnswer(name, status, v.requestErr)
		}
		statuses[name] = status
	}

	if len(statuses) == 0 {
		return nil, dialErr
	}
	return statuses, nil
}

// checkListens returns an error unless the guest accepts a connection.
func (g Guest) checkListens(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()

	conn, err := g.connect(ctx, bootspec.HTTPSPort)
	if err != nil {
		return err
	}
	return conn.Close()
}

func (g Guest) connect(ctx context.Context, port uint16) (net.Conn, error) {
	conn, err := g.Dial(ctx, port)
	if err != nil {
		return nil, fmt.Errorf("the ingress accepts no connection: %w", err)
	}
	return conn, nil
}

// orderReader returns a function for orderResults that reads the log at most once.
func (g Guest) orderReader() func() map[string]string {
	return sync.OnceValue(func() map[string]string { return orderResults(g.ReadLog()) })
}

// recall returns the results that are still valid, and the other names.
func (in *Inspector) recall(names []string, readOrders func() map[string]string) (statuses map[string]*blixardv1.DomainStatus, missing []string) {
	in.mu.Lock()
	defer in.mu.Unlock()
	maps.DeleteFunc(in.results, func(_ string, r result) bool { return time.Now().After(r.expires) })

	statuses = map[string]*blixardv1.DomainStatus{}
	for _, name := range names {
		r, isValid := in.results[name]
		if isValid && r.status.Reason != "" {
			failure, hasEnded := readOrders()[name]
			isValid = !hasEnded || failure != "" // otherwise an order has succeeded
		}

		if isValid {
			statuses[name] = r.status
		} else {
			missing = append(missing, name)
		}
	}
	return statuses, missing
}

func (in *Inspector) remember(name string, status *blixardv1.DomainStatus) {
	const probesInLifetime = 20
	age := time.Minute // the name server limits first orders, and a probe makes it look for a switch of the DNS
	if status.ExpireTime != nil {
		age = min(maxAge, status.ExpireTime.AsTime().Sub(status.StartTime.AsTime())/probesInLifetime)
	}

	in.mu.Lock()
	defer in.mu.Unlock()
	if in.results == nil {
		in.results = map[string]result{}
	}
	in.results[name] = result{status: status, expires: time.Now().Add(age)}
}

func (g Guest) probeAll(ctx context.Context, names []string, withRequest bool) []probe {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()

	probes := make([]probe, len(names))
	slots := make(chan struct{}, maxProbes)
	var all sync.WaitGroup
	for i, name := range names {
		slots <- struct{}{}
		all.Go(func() {
			probes[i] = g.probe(ctx, name, withRequest)
			<-slots
		})
	}
	all.Wait()
	return probes
}

func (g Guest) probe(ctx context.Context, name string, withRequest bool) (v probe) {
	domain, _ := bootspec.ParseDomain(name)
	host := strings.Replace(domain.Name, "*", "blixard-probe", 1)
	port := uint16(bootspec.HTTPSPort)
	if domain.Plain {
		port = bootspec.HTTPPort
	}

	plain, err := g.connect(ctx, port)
	if err != nil {
		return probe{dialErr: err}
	}
	defer plain.Close()
	deadline, _ := ctx.Deadline()
	_ = plain.SetDeadline(deadline)

	if domain.Plain {
		return probe{requestErr: requestRoot(plain, host, domain.Path)}
	}

	// The certificate is only described, and this host may lack the root of its CA.
	conn := tls.Client(plain, &tls.Config{ServerName: host, InsecureSkipVerify: true})
	if conn.HandshakeContext(ctx) != nil {
		return v
	}
	if leaf := conn.ConnectionState().PeerCertificates[0]; leaf.VerifyHostname(host) == nil {
		v.certificate = leaf
	}

	if withRequest {
		v.requestErr = requestRoot(conn, host, domain.Path)
	}
	return v
}

// requestRoot returns nil if the program of a site answers, even with an error of its own.
func requestRoot(conn net.Conn, host, path string) error {
	_, _ = fmt.Fprintf(conn, "GET %s/ HTTP/1.1\r\nHost: %s\r\nUser-Agent: blixard\r\nConnection: close\r\n\r\n", path, host) // the read fails too
	response, err := http.ReadResponse(bufio.NewReader(io.LimitReader(conn, maxHeaderBytes)), &http.Request{Method: http.MethodHead})
	if err != nil {
		return fmt.Errorf("no response within %s", probeTimeout)
	}
	defer response.Body.Close()

	switch code := response.StatusCode; code {
	case http.StatusBadGateway, http.StatusServiceUnavailable, http.StatusGatewayTimeout:
		return fmt.Errorf("%d %s", code, http.StatusText(code))
	}
	return nil
}
