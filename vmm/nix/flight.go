package nix

import (
	"context"
	"errors"
	"fmt"
	"slices"
)

// flight is one build or copy, shared by all callers that wait for it.
type flight struct {
	cancel context.CancelCauseFunc
	log    *log
	uids   []string // one entry per waiting caller
	done   chan struct{}

	// Set before done is closed.
	result *heldPath
	locked string
	err    error
}

// errAbandoned cancels a flight whose last caller has left.
var errAbandoned = errors.New("nix: it is not needed any more")

// joinFlight adds a job to its flight, which is started if necessary. The caller holds b.mu.
func (b *Builder) joinFlight(j *job) *flight {
	id := j.flightID()
	f := b.flights[id]
	if f == nil {
		ctx, cancel := context.WithCancelCause(context.Background())
		f = &flight{cancel: cancel, log: newLog(), done: make(chan struct{})}
		b.flights[id] = f
		b.running.Add(1)
		go b.runFlight(ctx, id, f, j)
	}

	f.uids = append(f.uids, j.request.UID)
	f.log.addSink(j.log)
	return f
}

func (b *Builder) runFlight(ctx context.Context, id string, f *flight, j *job) {
	defer b.running.Done()
	defer f.cancel(nil)

	r, locked, err := b.copyOrBuild(ctx, f, j)

	b.mu.Lock()
	defer b.mu.Unlock()
	defer close(f.done)

	// leaveFlight may have removed this flight, and another may have taken its place.
	if b.flights[id] == f {
		delete(b.flights, id)
	}

	if err == nil {
		// Add all holders before unlocking, so that the path never appears unused.
		err = b.addHolders(r, f.uids...)
		for _, uid := range f.uids {
			b.latest[uid] = r.Path
		}
	}
	if r != nil {
		b.endUse(r)
	}

	f.result = r
	f.locked = locked
	f.err = err
}

// awaitResult returns the result of a flight. If ctx ends for the last caller, it cancels the flight
// and waits for its end.
func (f *flight) awaitResult(ctx context.Context, b *Builder, j *job) (*heldPath, string, error) {
	select {
	case <-f.done:
	case <-ctx.Done():
		cancelled := fmt.Errorf("build of %s: %w", j.request.Name, context.Cause(ctx))
		if isLast := b.leaveFlight(f, j); !isLast {
			return nil, "", cancelled
		}

		// The flight may still succeed, and then this caller holds its path.
		<-f.done
		if f.err != nil {
			return nil, "", cancelled
		}
	}

	if f.err != nil {
		return nil, "", f.err
	}
	return f.result, f.locked, nil
}

// leaveFlight removes a caller from a flight. The result is true if the flight has finished, or was
// cancelled because this was its last caller.
func (b *Builder) leaveFlight(f *flight, j *job) (last bool) {
	b.mu.Lock()
	defer b.mu.Unlock()

	select {
	case <-f.done:
		return true
	default:
	}

	if len(f.uids) == 1 {
		// A later request must start a new flight.
		delete(b.flights, j.flightID())
		f.cancel(errAbandoned)
		return true
	}

	i := slices.Index(f.uids, j.request.UID)
	f.uids = slices.Delete(f.uids, i, i+1)
	f.log.removeSink(j.log)
	return false
}
