package client

import (
	"io"
	"sync"
)

// body is a request body that survives a failed dial. A transport closes the body even if it has
// sent nothing, so Close takes effect only after markSent.
type body struct {
	io.ReadCloser
	mu       sync.Mutex
	isSent   bool
	isClosed bool
}

func (b *body) Close() error {
	b.mu.Lock()
	defer b.mu.Unlock()

	b.isClosed = true
	if b.isSent {
		return b.ReadCloser.Close()
	}
	return nil
}

// markSent records that no other attempt needs the body, and carries out an earlier Close.
func (b *body) markSent() {
	b.mu.Lock()
	defer b.mu.Unlock()

	b.isSent = true
	if b.isClosed {
		_ = b.ReadCloser.Close() // it was only read
	}
}
