//go:build linux && amd64

package main

import (
	"encoding/json"
	"errors"
	"os"
	"runtime"
	"sync"
	"time"

	"github.com/blixard/blixard/vmm/guest/agent"
	"github.com/blixard/blixard/vmm/guest/boot"
	"github.com/blixard/blixard/vmm/guest/container"
	"github.com/blixard/blixard/vmm/guest/pid1"
)

// minSeed is the size of the kernel's key for random numbers, in bytes.
const minSeed = 32

// awaitIdentity serves the agent's port, and returns when the guest has become one VM. The host saves the
// template during this wait. After a failure, the function never returns.
func (g *guest) awaitIdentity(out *pid1.Console) container.Identity {
	// The work up to the wait is done once, and not by each VM that starts from the template.
	disks := container.FindPlaceholders()
	g.interfaces.FindPlaceholders()
	_, _ = json.Marshal(container.Identity{}) // fills the caches of package json
	_, _ = os.FindProcess(os.Getpid())        // the first call tests the kernel with a new process
	time.Sleep(200 * time.Millisecond)        // a kernel whose timer has failed must not become a template
	runtime.GC()

	// Only the first identity counts, and each repetition gets the same answer.
	var (
		once     sync.Once
		identity container.Identity
		failure  error
	)
	done := make(chan struct{})
	g.server.Identity = func(text []byte, restored agent.Restored) error {
		// A request without an identity only waits for the agent, and gets the result of its preparation.
		if text == nil || g.err != nil {
			return g.err
		}
		once.Do(func() {
			identity, failure = g.takeIdentity(text, restored, disks)
			if failure == nil {
				close(done)
			}
		})
		return failure
	}

	go pid1.ServeAgent(out, boot.Params{}, g.server)
	<-done
	runtime.Gosched() // the response goes first
	return identity
}

// takeIdentity turns a restored template into the VM that text describes in JSON.
func (g *guest) takeIdentity(text []byte, restored agent.Restored, disks container.Placeholders) (container.Identity, error) {
	var identity container.Identity
	if err := becomeUnique(restored); err != nil {
		return identity, err
	}
	if err := json.Unmarshal(text, &identity); err != nil {
		return identity, err
	}

	devices, err := disks.Replace(identity.Disks)
	if err != nil {
		return identity, err
	}
	g.devices = devices
	return identity, g.interfaces.ReplacePlaceholders(identity.Config.Nets)
}

// becomeUnique gives the kernel its own random numbers, time and boot id.
func becomeUnique(restored agent.Restored) error {
	if len(restored.Seed) < minSeed {
		return errors.New("the host has sent no seed")
	}
	if _, err := pid1.RefreshAfterRestore(restored); err != nil {
		return err
	}
	_, err := os.ReadFile("/proc/sys/kernel/random/boot_id") // the kernel draws the id at its first use
	pid1.MarkTime("identity received")
	return err
}
