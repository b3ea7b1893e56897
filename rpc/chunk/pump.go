package chunk

import (
	"context"
	"io"
	"time"
)

// pumpSize is the largest chunk of Pump.
const pumpSize = 32 << 10

// Pump sends the data of r until r ends or ctx does, and calls beat at every Heartbeat. If r has a
// method Position, each chunk is sent with the position after it. Pump closes r, which must
// interrupt a Read.
func Pump(ctx context.Context, r io.ReadCloser, send func(data []byte, position string) error, beat func() error) error {
	done := make(chan struct{})
	defer close(done)
	defer r.Close()

	// A Read may block, so another goroutine reads while this one sends heartbeats.
	reads := make(chan read)
	go readAll(r, reads, done)
	ticker := time.NewTicker(Heartbeat)
	defer ticker.Stop()

	sentPosition := ""
	for {
		select {
		case next := <-reads:
			hasChanges := len(next.data) > 0 || next.position != sentPosition
			if hasChanges {
				if err := send(next.data, next.position); err != nil {
					return err
				}
				sentPosition = next.position
			}
			if next.err == io.EOF {
				return ctx.Err() // the reader may have ended because of ctx
			}
			if next.err != nil {
				return next.err
			}

		case <-ticker.C:
			if err := beat(); err != nil {
				return err
			}

		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// read is the result of one Read.
type read struct {
	data     []byte
	position string
	err      error
}

// readAll passes on the result of each Read, until one fails or done is closed.
func readAll(r io.Reader, reads chan<- read, done <-chan struct{}) {
	position := func() string { return "" }
	if positioned, ok := r.(interface{ Position() string }); ok {
		position = positioned.Position
	}

	// One buffer is being sent while the other fills. The channel is unbuffered, so when Pump takes a result, it has
	// finished with the one before.
	filling := make([]byte, pumpSize)
	sending := make([]byte, pumpSize)
	for {
		n, err := r.Read(filling)
		select {
		case reads <- read{data: filling[:n], position: position(), err: err}:
		case <-done:
			return
		}
		if err != nil {
			return
		}
		filling, sending = sending, filling
	}
}

// Await returns the result of work. Await calls beat at once, and then at every Heartbeat. If beat fails or ctx
// ends, Await cancels the context of work, and returns without waiting for it.
func Await[T any](ctx context.Context, work func(context.Context) (T, error), beat func() error) (T, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	// result may be read only after done, because work can outlast this call.
	var result, none T
	done := make(chan error, 1)
	go func() {
		var err error
		result, err = work(ctx)
		done <- err
	}()

	for {
		if err := beat(); err != nil {
			return none, err
		}
		select {
		case <-time.After(Heartbeat):
		case <-ctx.Done():
			return none, ctx.Err()
		case err := <-done:
			return result, err
		}
	}
}
