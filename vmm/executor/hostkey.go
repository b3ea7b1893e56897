package executor

import (
	"bytes"
	"context"
	"errors"
	"os"
	"path/filepath"
	"time"

	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/driver/microvm"
	"github.com/blixard/blixard/vmm/durable"
)

// hostKeyTimeout is how long a start waits for a host key of which this host has no copy.
const hostKeyTimeout = 20 * time.Second

// fetchHostKey returns the private SSH host key of a VM. The host keeps a copy until the VM is removed,
// so that the VM can restart while no server responds.
func (h *Host) fetchHostKey(ctx context.Context, dir driver.Dir, uid string) ([]byte, error) {
	if h.cfg.HostKey == nil {
		return nil, errors.New("this host has no connection to the servers")
	}

	path := filepath.Join(dir.State, microvm.HostKeyFile)
	kept, _ := os.ReadFile(path) // an unreadable copy counts as missing
	hasCopy := len(kept) > 0

	timeout := hostKeyTimeout
	if hasCopy {
		timeout = driver.RequestTimeout
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	key, err := h.cfg.HostKey(ctx, uid)
	if err != nil && hasCopy {
		h.warnIfError("failed to get the SSH host key of a VM; using the key of its last start", err)
		return kept, nil
	}
	if err != nil {
		return nil, err
	}

	if bytes.Equal(key, kept) {
		return key, nil
	}
	return key, durable.WriteFile(path, key, 0o600)
}
