package nix

import (
	"context"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/blixard/blixard/nixflake/nixstore"
)

// store returns the Nix store of this host. what describes its commands in errors, and l, which may be nil, gets their messages.
func (b *Builder) store(what string, l *log) nixstore.Store {
	return nixstore.Store{Run: func(ctx context.Context, args []string, stdin io.Reader, stdout io.Writer) error {
		return b.runCommand(ctx, command{what: what, program: b.tools.store, args: args, stdin: io.NopCloser(stdin), stdout: stdout, log: l})
	}}
}

// listClosure returns a store path and all paths that it depends on, with dependencies first.
func (b *Builder) listClosure(ctx context.Context, path string) ([]string, error) {
	return b.store("the closure of "+path, nil).Closure(ctx, path)
}

// copyPath holds a path from the local store, a substituter or a peer, without building. The error is that of the last try.
// The caller must decrement the result's busy count.
func (b *Builder) copyPath(ctx context.Context, l *log, path string, addresses []string) (*heldPath, error) {
	// A build and a preparation often need the same path, which must not travel twice.
	endTurn, err := b.awaitTurn(ctx, path)
	if err != nil {
		return nil, err
	}
	defer endTurn()
	if r := b.useHeld(path); r != nil {
		return r, nil
	}

	logWait := func(ahead int) { l.logStatus("waiting to copy, after %d others", ahead) }
	if err := b.imports.acquireSlot(ctx, logWait); err != nil {
		return nil, err
	}
	defer b.imports.releaseSlot()

	ctx, cancel := context.WithTimeoutCause(ctx, b.cfg.Timeout, ErrTimeout)
	defer cancel()

	r, err := b.findOrSubstitute(ctx, l, path)
	for _, address := range addresses {
		if err == nil || b.cfg.Peers == nil || isFinalFailure(ctx, err) {
			break
		}

		r, err = b.copyFromPeer(ctx, l, path, address)
		if err != nil {
			l.logStatus("failed to copy from %s: %v", address, err)
		}
	}
	return r, err
}

// awaitTurn waits until no other flight copies a path. The caller must call end.
func (b *Builder) awaitTurn(ctx context.Context, path string) (end func(), _ error) {
	for {
		b.mu.Lock()
		other := b.copying[path]
		if other == nil {
			break
		}
		b.mu.Unlock()

		select {
		case <-other:
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		}
	}
	defer b.mu.Unlock()

	done := make(chan struct{})
	b.copying[path] = done
	return func() {
		b.mu.Lock()
		defer b.mu.Unlock()
		delete(b.copying, path)
		close(done)
	}, nil
}

// findOrSubstitute holds a path if the store or a substituter has it.
func (b *Builder) findOrSubstitute(ctx context.Context, l *log, path string) (*heldPath, error) {
	begin := time.Now()
	l.logStatus("looking for %s in the store and its substituters", path)

	options := []string{"--option", "connect-timeout", "5", "--option", "download-attempts", "2"}
	if isDerivation(path) { // binary caches have none
		options = withoutSubstitutes
	}
	dir, rooted, err := b.realiseRoot(ctx, command{what: "the search for " + path, log: l}, path, options...)
	if err != nil {
		return nil, err
	}

	r, err := b.inspectRoot(ctx, dir, rooted)
	if err != nil {
		l.logStatus("%v", err)
		return nil, err
	}
	l.logStatus("took %s from the store or a substituter in %s", path, roundedSince(begin))
	return r, nil
}

// copyFromPeer completes the closure of a path with what another host has, and holds it.
func (b *Builder) copyFromPeer(ctx context.Context, l *log, path, address string) (*heldPath, error) {
	closure, err := b.listOfPeer(ctx, path, address)
	if err != nil {
		return nil, err
	}

	begin := time.Now()
	t := &transfer{Builder: b, log: l, path: path, address: address}
	for attempt := 1; ; attempt++ {
		r, err := t.run(ctx, closure)
		if err == nil {
			l.logStatus("copied %d of %d paths (%.1f MiB) from %s in %s",
				t.paths, len(closure), float64(t.bytes.Load())/(1<<20), address, roundedSince(begin))
			return r, nil
		}

		if !errors.Is(err, nixstore.ErrIncomplete) || attempt == nixstore.Attempts {
			return nil, err
		}
		l.logStatus("beginning again: %v", err)
	}
}

// listOfPeer returns the closure of a path, as another host lists it.
func (b *Builder) listOfPeer(ctx context.Context, path, address string) ([]string, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, b.idleTimeout, fmt.Errorf("received no list of paths for %s", b.idleTimeout))
	defer cancel()
	closure, err := b.cfg.Peers.ListClosure(ctx, address, path)
	if err != nil {
		return nil, err
	}

	// Nix would follow a link outside of the store.
	isForeign := func(listed string) bool { return !isStorePath(listed) || filepath.Dir(listed) != filepath.Dir(path) }
	if i := slices.IndexFunc(closure, isForeign); i >= 0 {
		return nil, fmt.Errorf("the host lists %.120q, which is not a path in the store", closure[i])
	}
	if !slices.Contains(closure, path) {
		return nil, fmt.Errorf("the host lists a closure without %s", path)
	}
	return closure, nil
}

// transfer copies the closure of one path from one peer.
type transfer struct {
	*Builder
	log           *log
	path, address string
	// paths and bytes count what has arrived in all attempts, before compression.
	paths int
	bytes atomic.Uint64
}

// run makes one attempt.
func (t *transfer) run(ctx context.Context, closure []string) (*heldPath, error) {
	missing, err := t.FindMissing(ctx, closure)
	if err != nil {
		return nil, err
	}

	t.log.logStatus("copying %d of the %d paths of %s from %s", len(missing), len(closure), t.path, t.address)
	for paths := range slices.Chunk(missing, nixstore.PathsPerMessage) {
		if err := t.importPaths(ctx, paths); err != nil {
			return nil, err
		}
		t.paths += len(paths)
	}
	return t.holdImported(ctx, t.path)
}

// peerIdleTimeout is how long a peer may send no data.
const peerIdleTimeout = time.Minute

func (t *transfer) importPaths(ctx context.Context, paths []string) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)

	peer, err := t.cfg.Peers.OpenClosure(ctx, t.address, t.path, paths)
	if err != nil {
		return err
	}
	defer peer.Close()

	giveUp := func() { cancel(fmt.Errorf("received no data for %s", t.idleTimeout)) }
	imported, err := t.importStream(ctx, t.path, countingReader{withIdleTimeout(peer, t.idleTimeout, giveUp), t})
	if err != nil {
		return err
	}

	for _, path := range imported {
		if !slices.Contains(paths, path) {
			return fmt.Errorf("received %.200q, which was not requested", path)
		}
	}
	return nil
}

// countingReader adds to the bytes of a transfer, and logs its progress.
type countingReader struct {
	io.ReadCloser
	transfer *transfer
}

func (r countingReader) Read(p []byte) (int, error) {
	const bytesPerLine = 64 << 20

	n, err := r.ReadCloser.Read(p)
	after := r.transfer.bytes.Add(uint64(n))
	if before := after - uint64(n); before/bytesPerLine != after/bytesPerLine {
		r.transfer.log.logStatus("received %d MiB", after>>20)
	}
	return n, err
}

// missingDependency matches how Nix and Lix refuse a path whose dependency is missing. Only the stream names the
// dependencies, so the store can't be asked. With another wording, the transfer fails instead of beginning again.
var missingDependency = regexp.MustCompile(`path '[^']+' (is not valid|does not exist in the)`)

// importStream imports a part of the closure of path, and returns the paths in the stream, which it closes.
func (b *Builder) importStream(ctx context.Context, path string, stream io.ReadCloser) ([]string, error) {
	out, err := b.commandOutput(ctx, command{what: "the import of " + path, program: b.tools.store, args: []string{"--import"}, stdin: stream})

	if err != nil && missingDependency.MatchString(err.Error()) {
		return nil, fmt.Errorf("%w: %w", nixstore.ErrIncomplete, err)
	}
	return strings.Fields(out), err
}

// holdImported is rootExisting after an import, whose paths a garbage collection may have removed at once.
func (b *Builder) holdImported(ctx context.Context, path string) (*heldPath, error) {
	r, err := b.rootExisting(ctx, path)
	if err == nil || isFinalFailure(ctx, err) || errors.Is(err, nixstore.ErrIncomplete) {
		return r, err
	}

	if missing, _ := b.FindMissing(ctx, []string{path}); len(missing) > 0 {
		return nil, fmt.Errorf("%w: %s is missing after the import", nixstore.ErrIncomplete, path)
	}
	return nil, err
}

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
