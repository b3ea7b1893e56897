//go:build linux && amd64

package main

import (
	"cmp"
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
func (g *guest) awaitIdentity(out *pid1.Console) (id container.Identity) {
	disks := container.FindPlaceholders()
	g.interfaces.FindPlaceholders()
	_, _ = json.Marshal(struct { // fills the caches of package json
		A container.Identity
		B launch
	}{})
	time.Sleep(200 * time.Millisecond) // a kernel whose timer has failed must not become a template
	runtime.GC()

	var once sync.Once
	failure := g.err
	done := make(chan struct{})
	g.server.Identity = func(text []byte, r agent.Restored) error {
		if text == nil {
			return g.err
		}
		once.Do(func() {
			failure = cmp.Or(failure, becomeUnique(r), json.Unmarshal(text, &id))
			if failure = cmp.Or(failure, disks.Replace(id.Disks), g.interfaces.ReplacePlaceholders(id.Nets)); failure == nil {
				close(done)
			}
		})
		return failure
	}
	go pid1.ServeAgent(out, boot.Params{}, g.server)
	<-done
	runtime.Gosched() // the response goes first
	return id
}

// becomeUnique gives the kernel its own random numbers, time and boot id.
func becomeUnique(r agent.Restored) error {
	if len(r.Seed) < minSeed {
		return errors.New("the host has sent no seed")
	}
	if _, err := pid1.RefreshAfterRestore(r); err != nil {
		return err
	}
	_, err := os.ReadFile("/proc/sys/kernel/random/boot_id") // the kernel draws the id at its first use
	pid1.MarkTime("identity received")
	return err
}
