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
	reads := make(chan read)
	go readAll(r, reads, done)
	ticker := time.NewTicker(Heartbeat)
	defer ticker.Stop()
	for sent := ""; ; {
		select {
		case next := <-reads:
			if len(next.data) > 0 || next.position != sent {
				if err := send(next.data, next.position); err != nil {
					return err
				}
				sent = next.position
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
	if r, ok := r.(interface{ Position() string }); ok {
		position = r.Position
	}
	// One buffer is being sent while the other fills.
	for buf, other := make([]byte, pumpSize), make([]byte, pumpSize); ; buf, other = other, buf {
		n, err := r.Read(buf)
		select {
		case reads <- read{buf[:n], position(), err}:
		case <-done:
			return
		}
		if err != nil {
			return
		}
	}
}

// Await returns the result of work. Await calls beat at once, and then at every Heartbeat.
func Await[T any](ctx context.Context, work func(context.Context) (T, error), beat func() error) (T, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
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
