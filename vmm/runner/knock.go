package executor

import (
	"errors"
	"net"
	"syscall"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm"
)

// knockTimeout is how long the kernel of another machine may take to answer.
const knockTimeout = time.Second

// startKnocks executes a Knock in the background, unless the host is closed. Each answer is reported at once.
func (h *Host) startKnocks(knocks []*logv1.Knock) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.closed {
		return
	}

	for _, knock := range knocks {
		h.workers.Go(func() {
			if h.isAnswered(knock.Address) {
				h.sendObservation(vmm.Observed{Heard: []uint64{knock.NodeId}})
			}
		})
	}
}

// isAnswered reports whether a machine accepts or refuses a TCP connection to an address.
func (h *Host) isAnswered(address string) bool {
	dialer := net.Dialer{Timeout: knockTimeout}
	conn, err := dialer.DialContext(h.ctx, "tcp", address)
	if err != nil {
		return errors.Is(err, syscall.ECONNREFUSED)
	}
	_ = conn.Close() // nothing was written
	return true
}
