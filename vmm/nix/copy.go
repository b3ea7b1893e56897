package nix

import (
	"context"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/klauspost/compress/zstd"
)

// copyRunner gets the job's wanted path from the local store, a substituter or a peer, without
// building.
func (b *Builder) copyRunner(ctx context.Context, f *flight, j *job) (*runner, error) {
	logWait := func(ahead int) { f.log.logStatus("waiting to copy, after %d others", ahead) }
	if err := b.imports.acquireSlot(ctx, logWait); err != nil {
		return nil, err
	}
	defer b.imports.releaseSlot()

	ctx, cancel := context.WithTimeoutCause(ctx, b.cfg.Timeout, ErrTimeout)
	defer cancel()

	begin := time.Now()
	r, source, err := b.copyFromAnySource(ctx, f, j)
	if err != nil {
		return nil, err
	}
	f.log.logStatus("copied %s from %s in %s", j.wantedPath(), source, roundedSince(begin))
	return r, nil
}

// copyFromAnySource tries the store and its substituters, the uploaded closure, and then each peer. It returns the
// runner with a description of its source, or the error of the last try.
func (b *Builder) copyFromAnySource(ctx context.Context, f *flight, j *job) (_ *runner, source string, _ error) {
	f.log.logStatus("looking for %s in the store and its substituters", j.wantedPath())
	r, err := b.realiseWanted(ctx, f, j)
	if err == nil {
		return r, "the store or a substituter", nil
	}

	if j.request.Closure != "" && ctx.Err() == nil {
		r, err = b.copyFromUpload(ctx, f, j)
		if err == nil {
			return r, "the uploaded closure", nil
		}
	}

	for _, address := range j.request.Addresses {
		if b.cfg.Peer == nil || isFinalFailure(ctx, err) {
			break
		}

		f.log.logStatus("copying %s from %s", j.wantedPath(), address)
		r, err = b.copyFromPeer(ctx, f, j, address)
		if err == nil {
			return r, address, nil
		}
		f.log.logStatus("failed to copy from %s: %v", address, err)
	}
	return nil, "", err
}

func (b *Builder) copyFromUpload(ctx context.Context, f *flight, j *job) (*runner, error) {
	if err := b.importUpload(ctx, j, f.log); err != nil {
		return nil, err
	}
	return b.realiseWanted(ctx, f, j)
}

func (b *Builder) copyFromPeer(ctx context.Context, f *flight, j *job, address string) (*runner, error) {
	if err := b.importClosure(ctx, address, j.wantedPath(), f.log); err != nil {
		return nil, err
	}
	return b.realiseWanted(ctx, f, j)
}

// realiseWanted roots the job's wanted path, if the store or a substituter has it. Realising an output path never
// builds, because the path is not a derivation.
func (b *Builder) realiseWanted(ctx context.Context, f *flight, j *job) (*runner, error) {
	search := command{what: "the search for " + j.wantedPath(), log: f.log}
	options := []string{"--option", "connect-timeout", "5", "--option", "download-attempts", "2"}
	dir, path, err := b.realiseRoot(ctx, search, j.wantedPath(), options...)
	if err != nil {
		return nil, err
	}
	return b.inspectRoot(ctx, f.log, dir, path, j.request.Want)
}

// maxUploadWindow limits the memory that the decompression of an upload uses, in bytes.
const maxUploadWindow = 128 << 20

// importUpload imports Request.Closure.
func (b *Builder) importUpload(ctx context.Context, j *job, l *log) error {
	upload, err := j.request.Open(j.request.Closure)
	if err != nil {
		return fmt.Errorf("open the uploaded closure: %w", err)
	}
	defer upload.Close()

	// A decoder without concurrency has no goroutines to end, and must not be closed during a read.
	decoder, err := zstd.NewReader(upload, zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxWindow(maxUploadWindow))
	if err != nil {
		return fmt.Errorf("decompress the uploaded closure: %w", err)
	}
	_, err = b.importStream(ctx, j.wantedPath(), io.NopCloser(decoder), l)
	return err
}

// importStream imports the closure of path, and returns the imported paths, one a line.
func (b *Builder) importStream(ctx context.Context, path string, stream io.ReadCloser, l *log) (string, error) {
	return b.commandOutput(ctx, command{
		what:    "the import of " + path,
		program: b.tools.store,
		args:    []string{"--import"},
		stdin:   stream,
		log:     l,
	})
}

// peerIdleTimeout is how long a peer may send no data.
const peerIdleTimeout = time.Minute

// importClosure imports a closure from another host.
func (b *Builder) importClosure(ctx context.Context, address, path string, l *log) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)

	peer, err := b.cfg.Peer(ctx, address, path)
	if err != nil {
		return err
	}
	defer peer.Close()

	giveUp := func() { cancel(fmt.Errorf("received no data for %s", b.idleTimeout)) }
	out, err := b.importStream(ctx, path, withIdleTimeout(peer, b.idleTimeout, giveUp), l)
	if err != nil {
		return err
	}

	// A peer may send another closure than the requested one.
	for line := range strings.Lines(out) {
		if strings.TrimSpace(line) == path {
			return nil
		}
	}
	return fmt.Errorf("received %.200q, not %s", lastLine(out), path)
}

func lastLine(s string) string { return s[strings.LastIndexByte(s, '\n')+1:] }

// idleReader is a stream that calls a function when a Read blocks for too long. Time between reads does
// not count.
type idleReader struct {
	io.ReadCloser
	timeout time.Duration
	timer   *time.Timer
}

func withIdleTimeout(stream io.ReadCloser, timeout time.Duration, onIdle func()) *idleReader {
	timer := time.AfterFunc(timeout, onIdle)
	timer.Stop() // Read starts it
	return &idleReader{ReadCloser: stream, timeout: timeout, timer: timer}
}

func (r *idleReader) Read(p []byte) (int, error) {
	r.timer.Reset(r.timeout)
	defer r.timer.Stop()
	return r.ReadCloser.Read(p)
}

// Export writes a runner's closure in the format that `nix-store --import` reads. Only runners that
// are held here can be exported.
func (b *Builder) Export(ctx context.Context, path string, w io.Writer) error {
	b.mu.Lock()
	r := b.ifValid(b.runners[path])
	if r == nil {
		b.mu.Unlock()
		return fmt.Errorf("%w: %.200s", ErrNotHeld, path)
	}
	r.busy++ // keeps the root during the export
	b.mu.Unlock()

	defer func() {
		b.mu.Lock()
		defer b.mu.Unlock()
		b.endUse(r)
	}()

	if err := b.exports.acquireSlot(ctx, nil); err != nil {
		return err
	}
	defer b.exports.releaseSlot()
	return b.exportClosure(ctx, path, w)
}

func (b *Builder) exportClosure(ctx context.Context, path string, w io.Writer) error {
	paths, err := b.listClosure(ctx, path)
	if err != nil {
		return err
	}
	return b.runCommand(ctx, command{
		what:    "the export of " + path,
		program: b.tools.store,
		args:    append([]string{"--export"}, paths...),
		stdout:  w,
	})
}

// listClosure returns a store path and all paths that it depends on.
func (b *Builder) listClosure(ctx context.Context, path string) ([]string, error) {
	out, err := b.commandOutput(ctx, command{
		what:    "the closure of " + path,
		program: b.tools.store,
		args:    []string{"--query", "--requisites", path},
	})
	return strings.Fields(out), err
}
