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
	Registries egress.Allowed
	// Idle is how long a registry may send nothing (default 1 min).
	Idle time.Duration

	once sync.Once
	http http.RoundTripper
}

// ErrNotFound is returned if a registry does not have an image, or denies access to it.
var ErrNotFound = errors.New("the registry does not have the image, or requires a login")

// ErrRateLimit marks the errors of a registry that has answered with HTTP 429.
var ErrRateLimit = errors.New("the rate limit of the registry is reached")

// ErrTemporary marks the errors of a pull that may not occur again.
var ErrTemporary = errors.New("the download was interrupted")

// ErrAddress is returned for a non-public address that is not in Puller.Registries.
var ErrAddress = egress.ErrAddress

// Pull reads an image's manifest and configuration. The layers are read by Write, which calls
// progress with the number of bytes so far. Token is for the repository, and may be empty.
func (p *Puller) Pull(ctx context.Context, reference, token string, progress func(done int64)) (*Image, error) {
	p.once.Do(func() { p.http = p.Registries.Transport(http.ProxyFromEnvironment) })
	ref, err := p.parseReference(reference)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrInvalid, err)
	}

	auth := authn.Anonymous
	if token != "" {
		auth = authn.FromConfig(authn.AuthConfig{RegistryToken: token})
	}

	idle := startIdleTimer(ctx, p.Idle)
	source, err := remote.Image(ref,
		remote.WithContext(idle.ctx),
		remote.WithTransport(p.http),
		remote.WithAuth(auth),
		remote.WithPlatform(v1.Platform{OS: "linux", Architecture: Architecture}),
	)
	if err != nil {
		return nil, idle.explainError(err)
	}
	image, err := p.readImage(source)
	if err != nil {
		return nil, idle.explainError(err)
	}

	if err := attachRemoteLayers(image, source, idle, progress); err != nil {
		return nil, err
	}
	return image, nil
}

// parseReference parses a reference, and permits HTTP without TLS if its registry is in Registries.
func (p *Puller) parseReference(reference string) (name.Reference, error) {
	ref, err := name.ParseReference(reference)
	if err != nil {
		return nil, err
	}
	if p.Registries.Contains(ref.Context().RegistryStr()) {
		return name.ParseReference(reference, name.Insecure)
	}
	return ref, nil
}

// attachRemoteLayers lets an image download its layers. progress gets the bytes that were read from all of them.
func attachRemoteLayers(image *Image, source v1.Image, idle *idleTimer, progress func(done int64)) error {
	layers, err := source.Layers()
	if err != nil || len(layers) != len(image.layers) {
		mismatch := fmt.Errorf("%w: it has %d layers, and its configuration has %d", ErrInvalid, len(layers), len(image.layers))
		return errors.Join(err, mismatch)
	}

	var done int64
	onRead := func(n int) {
		done += int64(n)
		progress(done)
	}

	for i, remoteLayer := range layers {
		size, err := remoteLayer.Size()
		if err != nil {
			return idle.explainError(err)
		}
		image.Size += size
		image.layers[i].open = func(context.Context) (io.ReadCloser, error) { return idle.openLayer(remoteLayer, onRead) }
	}
	return nil
}

// readImage reads the manifest and the configuration of a remote image.
func (p *Puller) readImage(source v1.Image) (*Image, error) {
	manifest, err := source.Manifest()
	if err != nil {
		return nil, err
	}
	if size := manifest.Config.Size; size < 0 || size > maxConfig { // the library reads all of it into memory
		return nil, fmt.Errorf("%w: its configuration has %d bytes", ErrLimit, size)
	}

	config, err := source.RawConfigFile()
	if err != nil {
		return nil, err
	}
	image, err := newImage(config)
	if err != nil {
		return nil, err
	}

	digest, err := source.Digest()
	if err != nil {
		return nil, err
	}
	image.ManifestDigest = digest.Hex
	return image, nil
}

// idleTimer cancels a pull when the registry sends no data for too long.
type idleTimer struct {
	limit  time.Duration
	ctx    context.Context
	cancel context.CancelCauseFunc
	timer  *time.Timer
}

// startIdleTimer returns a running timer whose context is derived from ctx. A limit of 0 means one minute.
func startIdleTimer(ctx context.Context, limit time.Duration) *idleTimer {
	if limit == 0 {
		limit = time.Minute
	}

	idle := &idleTimer{limit: limit}
	idle.ctx, idle.cancel = context.WithCancelCause(ctx)
	idle.timer = time.AfterFunc(limit, func() {
		idle.cancel(fmt.Errorf("%w: the registry has sent nothing for %v", ErrTemporary, limit))
	})
	return idle
}

// openLayer starts the download of a layer. onRead gets the number of bytes of each read.
func (i *idleTimer) openLayer(remoteLayer v1.Layer, onRead func(n int)) (io.ReadCloser, error) {
	i.timer.Reset(i.limit)
	body, err := remoteLayer.Compressed()
	if err != nil {
		return nil, i.explainError(err)
	}
	return &idleReader{ReadCloser: body, idle: i, onRead: onRead}, nil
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

// explainRegistryError marks the errors that a retry may avoid, and replaces those for a missing or private image.
func explainRegistryError(err error) error {
	status := 0
	var refused *transport.Error
	if errors.As(err, &refused) {
		status = refused.StatusCode
	}

	unavailable := status >= http.StatusInternalServerError
	disconnected := errors.Is(err, io.ErrUnexpectedEOF) || errors.Is(err, syscall.ECONNRESET)
	if unavailable || disconnected {
		return fmt.Errorf("%w: %w", ErrTemporary, err)
	}

	switch status {
	case http.StatusNotFound, http.StatusUnauthorized, http.StatusForbidden:
		return ErrNotFound
	}
	return explainRateLimit(err)
}

// explainRateLimit marks the error of a rate limit, and returns others unchanged.
func explainRateLimit(err error) error {
	refused, ok := errors.AsType[*transport.Error](err)
	if !ok || refused.StatusCode != http.StatusTooManyRequests {
		return err
	}
	return fmt.Errorf("%w: %w", ErrRateLimit, refused)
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
	ref, err := name.ParseReference(reference)
	if err != nil {
		return p // Pull reports the error
	}
	if !loopback.Contains(ref.Context().RegistryStr()) {
		return p // a public registry must not redirect to the loopback
	}
	return &Puller{Registries: append(loopback, p.Registries...), Idle: p.Idle}
}
