package check

import "github.com/blixard/blixard/sim/world"

// devicesChecker checks that a host device is in one guest at a time. The check uses the process
// table, not the daemon's reports.
type devicesChecker struct{}

const oneDevice = "a device is one VM's"

func (ck *devicesChecker) subscribe(w *env) {
	on(w, func(e world.GuestStarted) { ck.onGuestStart(w, e.Guest) })
}

func (ck *devicesChecker) onGuestStart(w *env, g *world.Guest) {
	for _, d := range g.Devices {
		w.checks["devices"]++
		for _, other := range g.Machine.Guests {
			for _, o := range other.Devices {
				if other != g && o.Address == d.Address {
					w.FailRun(oneDevice, "%s: %s starts with the device %s, which %s has", g.Machine.Name, g.Instance, d.Address, other.Instance)
				}
			}
		}
	}
}
