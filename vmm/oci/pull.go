package oci

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"sync"
	"syscall"
	"time"

	"github.com/google/go-containerregistry/pkg/authn"
	"github.com/google/go-containerregistry/pkg/name"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/remote"
	"github.com/google/go-containerregistry/pkg/v1/remote/transport"

	"github.com/blixard/blixard/vmm/network/egress"
)

// Puller reads images from registries.
//
// Any client can choose a registry, and a registry can point to other addresses for redirects,
// tokens and layers. To protect internal services, Puller connects to a non-public address only if
// it is in Registries.
type Puller struct {
	// Registries are HOST or HOST:PORT of registries that may have any address, and may use HTTP
	// without TLS.
	Registries   egress.Allowed
	Architecture string
	// Idle is how long a registry may send nothing (default 1 min).
	Idle time.Duration

	once sync.Once
	http http.RoundTripper
}

// ErrNotFound is returned if a registry does not have an image, or denies access to it.
var ErrNotFound = errors.New("the registry does not have the image, or requires a login")

// ErrTemporary marks the errors of a pull that may not occur again.
var ErrTemporary = errors.New("the download was interrupted")

// ErrAddress is returned for a non-public address that is not in Puller.Registries.
var ErrAddress = egress.ErrAddress

// Pull reads an image's manifest and configuration. The layers are read by Write, which calls
// progress with the number of bytes so far. Token is for the repository, and may be empty.
func (p *Puller) Pull(ctx context.Context, reference, token string, progress func(done int64)) (*Image, error) {
	p.once.Do(func() { p.http = p.Registries.Transport(http.ProxyFromEnvironment) })
	ref, err := name.ParseReference(reference)
	if err == nil && p.Registries.Contains(ref.Context().RegistryStr()) {
		ref, err = name.ParseReference(reference, name.Insecure)
	}
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrInvalid, err)
	}
	auth := authn.Anonymous
	if token != "" {
		auth = authn.FromConfig(authn.AuthConfig{RegistryToken: token})
	}

	idle := &idleTimer{limit: p.Idle}
	if idle.limit == 0 {
		idle.limit = time.Minute
	}
	idle.ctx, idle.cancel = context.WithCancelCause(ctx)
	idle.timer = time.AfterFunc(idle.limit, func() {
		idle.cancel(fmt.Errorf("%w: the registry has sent nothing for %v", ErrTemporary, idle.limit))
	})

	img, err := remote.Image(ref, remote.WithContext(idle.ctx), remote.WithTransport(p.http), remote.WithAuth(auth),
		remote.WithPlatform(v1.Platform{OS: "linux", Architecture: p.Architecture}))
	if err != nil {
		return nil, idle.explainError(err)
	}
	i, err := p.readImage(img)
	if err != nil {
		return nil, idle.explainError(err)
	}

	layers, err := img.Layers()
	if err != nil || len(layers) != len(i.layers) {
		return nil, errors.Join(err, fmt.Errorf("%w: it has %d layers, and its configuration has %d", ErrInvalid, len(layers), len(i.layers)))
	}
	done := int64(0)
	for n, l := range layers {
		size, err := l.Size()
		if err != nil {
			return nil, idle.explainError(err)
		}
		i.Size += size
		i.layers[n].open = func(ctx context.Context) (io.ReadCloser, error) {
			idle.timer.Reset(idle.limit)
			r, err := l.Compressed()
			if err != nil {
				return nil, idle.explainError(err)
			}
			return &idleReader{ReadCloser: r, idle: idle, onRead: func(n int) {
				done += int64(n)
				progress(done)
			}}, nil
		}
	}
	return i, nil
}

func (p *Puller) readImage(img v1.Image) (*Image, error) {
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

// idleTimer cancels a pull when the registry sends no data for too long.
type idleTimer struct {
	limit  time.Duration
	ctx    context.Context
	cancel context.CancelCauseFunc
	timer  *time.Timer
}

// explainError converts an error of the registry client to one for users.
func (i *idleTimer) explainError(err error) error {
	switch {
	case errors.Is(err, ErrAddress):
		return ErrAddress
	case i.ctx.Err() != nil:
		return context.Cause(i.ctx)
	}
	return explainRegistryError(err)
}

func explainRegistryError(err error) error {
	status := 0
	var refused *transport.Error
	if errors.As(err, &refused) {
		status = refused.StatusCode
	}

	unavailable := status == http.StatusTooManyRequests || status >= http.StatusInternalServerError
	disconnected := errors.Is(err, io.ErrUnexpectedEOF) || errors.Is(err, syscall.ECONNRESET)
	if unavailable || disconnected {
		return fmt.Errorf("%w: %w", ErrTemporary, err)
	}

	switch status {
	case http.StatusNotFound, http.StatusUnauthorized, http.StatusForbidden:
		return ErrNotFound
	}
	return err
}

// idleReader reads a layer, resets the idle timer, and reports the progress.
type idleReader struct {
	io.ReadCloser
	idle   *idleTimer
	onRead func(n int)
}

func (w *idleReader) Read(p []byte) (int, error) {
	w.idle.timer.Reset(w.idle.limit)
	n, err := w.ReadCloser.Read(p)
	w.onRead(n)
	if err != nil && err != io.EOF {
		err = w.idle.explainError(err)
	}
	return n, err
}

func (w *idleReader) Close() error {
	w.idle.timer.Stop()
	return w.ReadCloser.Close()
}

// WithLoopback returns a puller that also allows the registry of a reference, if that is on the loopback.
func (p *Puller) WithLoopback(reference string) *Puller {
	loopback := egress.Allowed{"localhost", "127.0.0.1", "::1"}
	if ref, err := name.ParseReference(reference); err != nil || !loopback.Contains(ref.Context().RegistryStr()) {
		return p // a public registry must not redirect there
	}
	return &Puller{Registries: append(loopback, p.Registries...), Architecture: p.Architecture, Idle: p.Idle}
}
