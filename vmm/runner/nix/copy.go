package nix

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"
)

// bring gets what was built elsewhere, without building: it is in the store, a
// substituter has it, or a host.
func (b *Builder) bring(ctx context.Context, f *flight, j *job) (*runner, error) {
	err := b.imports.enter(ctx, func(n int) { f.log.line("waiting to copy, after %d others", n) })
	if err != nil {
		return nil, err
	}
	defer b.imports.leave()
	ctx, cancel := context.WithTimeoutCause(ctx, b.cfg.Timeout, ErrTimeout)
	defer cancel()
	begin := time.Now()
	path := j.want()
	// It does not build: a path is no recipe.
	f.log.line("looking for %s in the store and its substituters", path)
	r, err := b.realise(ctx, f, j)
	from := "the store or a substituter"
	if err != nil && j.order.Closure != "" && ctx.Err() == nil {
		from = "the uploaded closure"
		if err = b.importClosure(ctx, j, f.log); err == nil {
			r, err = b.realise(ctx, f, j)
		}
	}
	for _, address := range j.order.Addresses {
		if err == nil || b.cfg.Peer == nil || ctx.Err() != nil || errors.Is(err, ErrFull) || errors.Is(err, ErrShape) {
			break
		}
		f.log.line("copying %s from %s", path, address)
		from = address
		if err = b.fetch(ctx, address, path, f.log); err == nil {
			r, err = b.realise(ctx, f, j)
		}
		if err != nil {
			f.log.line("failed to copy from %s: %v", address, err)
		}
	}
	if err != nil {
		return nil, err
	}
	f.log.line("copied %s from %s in %s", path, from, since(begin))
	return r, nil
}

// realise roots what the job wants, if it can be had.
func (b *Builder) realise(ctx context.Context, f *flight, j *job) (*runner, error) {
	dir, path, err := b.root(ctx, command{what: "the search for " + j.want(), log: f.log}, j.want(),
		"--option", "connect-timeout", "5", "--option", "download-attempts", "2")
	if err != nil {
		return nil, err
	}
	return b.describe(ctx, f.log, dir, path, j.order.Want)
}

// peerSilence is how long a peer may say nothing.
const peerSilence = time.Minute

// fetch imports a closure from a host.
func (b *Builder) fetch(ctx context.Context, address, path string, l *log) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	r, err := b.cfg.Peer(ctx, address, path)
	if err != nil {
		return err
	}
	defer r.Close()
	stream := watch(r, b.silence, func() { cancel(fmt.Errorf("received no data for %s", b.silence)) })
	out, err := b.ask(ctx, command{what: "the import of " + path, program: b.tools.store, args: []string{"--import"}, stdin: stream, log: l})
	if err != nil {
		return err
	}
	for line := range strings.Lines(out) {
		if strings.TrimSpace(line) == path {
			return nil
		}
	}
	return fmt.Errorf("received %.200q, not %s", lastLine(out), path)
}

func lastLine(s string) string { return s[strings.LastIndexByte(s, '\n')+1:] }

// watched is a stream whose owner hears of it when a read stands still. While
// nobody reads, nobody waits.
type watched struct {
	io.ReadCloser
	silence time.Duration
	timer   *time.Timer
}

func watch(r io.ReadCloser, silence time.Duration, still func()) *watched {
	w := &watched{r, silence, time.AfterFunc(silence, still)}
	w.timer.Stop()
	return w
}

func (w *watched) Read(p []byte) (int, error) {
	w.timer.Reset(w.silence)
	defer w.timer.Stop()
	return w.ReadCloser.Read(p)
}

// Export writes a runner and all that it refers to, as `nix-store --import`
// reads it. Only what is held here is given away.
func (b *Builder) Export(ctx context.Context, path string, w io.Writer) error {
	b.mu.Lock()
	r := b.valid(b.runners[path])
	if r == nil {
		b.mu.Unlock()
		return fmt.Errorf("%w: %.200s", ErrNotHeld, path)
	}
	r.busy++ // so that it stays meanwhile
	b.mu.Unlock()
	defer func() {
		b.mu.Lock()
		defer b.mu.Unlock()
		r.busy--
		b.release(r)
	}()
	if err := b.exports.enter(ctx, nil); err != nil {
		return err
	}
	defer b.exports.leave()
	return b.exportClosure(ctx, path, w)
}

func (b *Builder) exportClosure(ctx context.Context, path string, w io.Writer) error {
	paths, err := b.listClosure(ctx, path)
	if err != nil {
		return err
	}
	return b.run(ctx, command{what: "the export of " + path, program: b.tools.store, args: append([]string{"--export"}, paths...), stdout: w})
}

// listClosure returns a store path and all paths that it depends on.
func (b *Builder) listClosure(ctx context.Context, path string) ([]string, error) {
	out, err := b.ask(ctx, command{what: "the closure of " + path, program: b.tools.store, args: []string{"--query", "--requisites", path}})
	return strings.Fields(out), err
}
