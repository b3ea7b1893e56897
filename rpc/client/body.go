package client

import (
	"io"
	"sync"
)

// body is a request body that survives a failed dial. A transport closes the body even if it has
// sent nothing, so Close takes effect only after markSent.
type body struct {
	io.ReadCloser
	mu                sync.Mutex
	committed, closed bool
}

func (b *body) Close() error {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.closed = true
	if b.committed {
		return b.ReadCloser.Close()
	}
	return nil
}

func (b *body) markSent() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.committed = true
	if b.closed {
		b.ReadCloser.Close()
	}
}
