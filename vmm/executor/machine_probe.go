package executor

import (
	"errors"
	"net"
	"syscall"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm"
)

// machineProbeTimeout is how long the kernel of another machine may take to answer.
const machineProbeTimeout = time.Second

// startMachineProbes executes ProbeMachines in the background, unless the host is closed. Each answer is reported at once.
func (h *Host) startMachineProbes(probes []*logv1.MachineProbe) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.closed {
		return
	}

	for _, probe := range probes {
		h.workers.Go(func() {
			if h.isAnswered(probe.Address) {
				h.sendObservation(vmm.Observed{Reachable: []uint64{probe.NodeId}})
			}
		})
	}
}

// isAnswered reports whether a machine accepts or refuses a TCP connection to an address.
func (h *Host) isAnswered(address string) bool {
	dialer := net.Dialer{Timeout: machineProbeTimeout}
	conn, err := dialer.DialContext(h.ctx, "tcp", address)
	if err != nil {
		return errors.Is(err, syscall.ECONNREFUSED)
	}
	_ = conn.Close() // nothing was written
	return true
}
