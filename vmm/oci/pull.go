package oci

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/google/go-containerregistry/pkg/authn"
	"github.com/google/go-containerregistry/pkg/name"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/remote"
	"github.com/google/go-containerregistry/pkg/v1/remote/transport"
)

// Puller reads images from registries.
//
// Anybody may name a registry, and a registry may name other addresses: in redirects, and for
// tokens and layers. So a connection to an address that is not public is refused, unless the
// operator has named it.
type Puller struct {
	// Registries are HOST or HOST:PORT of registries that may have any address, and may use HTTP
	// without TLS.
	Registries   []string
	Architecture string
	// Idle is how long a registry may send nothing (default 1 min).
	Idle time.Duration

	once  sync.Once
	proxy string // HOST:PORT of the operator's
	http  http.RoundTripper
}

// ErrNotFound says that a registry has no such image, or does not show it.
var ErrNotFound = errors.New("the registry does not have the image, or requires a login")

// ErrAddress is a connection that is refused.
var ErrAddress = errors.New("the address is not public, and this host does not allow it")

// Pull reads an image's manifest and configuration. The layers are read by Write, which calls
// progress with the number of bytes so far. Token is for the repository, and may be empty.
func (p *Puller) Pull(ctx context.Context, reference, token string, progress func(done int64)) (*Image, error) {
	p.once.Do(p.connect)
	ref, err := name.ParseReference(reference)
	if err == nil && p.named(ref.Context().RegistryStr()) {
		ref, err = name.ParseReference(reference, name.Insecure)
	}
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrInvalid, err)
	}
	auth := authn.Anonymous
	if token != "" {
		auth = authn.FromConfig(authn.AuthConfig{RegistryToken: token})
	}
	idle := &idle{limit: p.Idle}
	if idle.limit == 0 {
		idle.limit = time.Minute
	}
	idle.ctx, idle.cancel = context.WithCancelCause(ctx)
	idle.timer = time.AfterFunc(idle.limit, func() {
		idle.cancel(fmt.Errorf("the registry has sent nothing for %v", idle.limit))
	})
	img, err := remote.Image(ref, remote.WithContext(idle.ctx), remote.WithTransport(p.http), remote.WithAuth(auth),
		remote.WithPlatform(v1.Platform{OS: "linux", Architecture: p.Architecture}))
	if err != nil {
		return nil, idle.explain(err)
	}
	i, err := p.read(img)
	if err != nil {
		return nil, idle.explain(err)
	}
	layers, err := img.Layers()
	if err != nil || len(layers) != len(i.layers) {
		return nil, errors.Join(err, fmt.Errorf("%w: it has %d layers, and its configuration has %d", ErrInvalid, len(layers), len(i.layers)))
	}
	done := int64(0)
	for n, l := range layers {
		size, err := l.Size()
		if err != nil {
			return nil, idle.explain(err)
		}
		i.Size += size
		i.layers[n].open = func(ctx context.Context) (io.ReadCloser, error) {
			idle.timer.Reset(idle.limit)
			r, err := l.Compressed()
			if err != nil {
				return nil, idle.explain(err)
			}
			return &watched{ReadCloser: r, idle: idle, heard: func(n int) {
				done += int64(n)
				progress(done)
			}}, nil
		}
	}
	return i, nil
}

func (p *Puller) read(img v1.Image) (*Image, error) {
	manifest, err := img.Manifest()
	if err != nil {
		return nil, err
	}
	if size := manifest.Config.Size; size < 0 || size > maxConfig { // the library reads all of it into memory
		return nil, fmt.Errorf("%w: its configuration has %d bytes", ErrLimit, size)
	}
	config, err := img.RawConfigFile()
	if err != nil {
		return nil, err
	}
	i, err := newImage(config, p.Architecture)
	if err != nil {
		return nil, err
	}
	digest, err := img.Digest()
	i.ManifestDigest = digest.Hex
	return i, err
}

// idle ends a pull when nothing comes.
type idle struct {
	limit  time.Duration
	ctx    context.Context
	cancel context.CancelCauseFunc
	timer  *time.Timer
}

// explain returns an error in words for users.
func (i *idle) explain(err error) error {
	var refused *transport.Error
	switch {
	case errors.Is(err, ErrAddress):
		return ErrAddress
	case i.ctx.Err() != nil:
		return context.Cause(i.ctx)
	case errors.As(err, &refused) && (refused.StatusCode == http.StatusNotFound || refused.StatusCode == http.StatusUnauthorized || refused.StatusCode == http.StatusForbidden):
		return ErrNotFound
	}
	return err
}

// watched reads a layer, as long as something comes.
type watched struct {
	io.ReadCloser
	idle  *idle
	heard func(n int)
}

func (w *watched) Read(p []byte) (int, error) {
	w.idle.timer.Reset(w.idle.limit)
	n, err := w.ReadCloser.Read(p)
	w.heard(n)
	if err != nil && err != io.EOF {
		err = w.idle.explain(err)
	}
	return n, err
}

func (w *watched) Close() error {
	w.idle.timer.Stop()
	return w.ReadCloser.Close()
}

// connect makes the transport.
func (p *Puller) connect() {
	t := http.DefaultTransport.(*http.Transport).Clone()
	t.DialContext, t.ResponseHeaderTimeout = p.dial, 30*time.Second
	for _, scheme := range []string{"http", "https"} {
		r, err := http.NewRequest(http.MethodGet, scheme+"://registry.example/", nil)
		if err != nil {
			continue
		}
		if u, err := http.ProxyFromEnvironment(r); err == nil && u != nil {
			p.proxy = u.Host
		}
	}
	p.http = checked{p, t}
}

// checked refuses addresses in URLs, which a proxy would connect to.
type checked struct {
	p *Puller
	http.RoundTripper
}

func (c checked) RoundTrip(r *http.Request) (*http.Response, error) {
	if a, err := netip.ParseAddr(r.URL.Hostname()); err == nil && !public(a) && !c.p.named(r.URL.Host) {
		return nil, ErrAddress
	}
	return c.RoundTripper.RoundTrip(r)
}

func (p *Puller) dial(ctx context.Context, network, addr string) (net.Conn, error) {
	d := net.Dialer{Timeout: 15 * time.Second}
	if !p.named(addr) && addr != p.proxy {
		d.Control = func(_, address string, _ syscall.RawConn) error { // by now, names are addresses
			a, err := netip.ParseAddrPort(address)
			if err != nil || !public(a.Addr()) {
				return ErrAddress
			}
			return nil
		}
	}
	return d.DialContext(ctx, network, addr)
}

// named reports whether the operator has named a registry.
func (p *Puller) named(addr string) bool {
	host, _, err := net.SplitHostPort(addr)
	if err != nil {
		host = strings.Trim(addr, "[]")
	}
	for _, r := range p.Registries {
		if strings.EqualFold(r, addr) || strings.EqualFold(strings.Trim(r, "[]"), host) {
			return true
		}
	}
	return false
}

// shared has the addresses of carriers, which overlays use, too.
var shared = netip.MustParsePrefix("100.64.0.0/10")

func public(a netip.Addr) bool {
	a = a.Unmap()
	return a.IsGlobalUnicast() && !a.IsPrivate() && !shared.Contains(a)
}
