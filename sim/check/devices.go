package check

import "github.com/blixard/blixard/sim/world"

// devicesChecker checks that a host device is in one guest at a time. The check uses the process
// table, not the daemon's reports.
type devicesChecker struct{}

const oneDevice = "a device is one VM's"

func (ck *devicesChecker) subscribe(w *env) {
	on(w, func(e world.GuestStarted) { ck.onGuestStart(w, e.Guest) })
}

func (ck *devicesChecker) onGuestStart(w *env, guest *world.Guest) {
	for _, device := range guest.Devices {
		w.checks["devices"]++
		for _, other := range guest.Machine.Guests {
			for _, used := range other.Devices {
				if other != guest && used.Address == device.Address {
					w.FailRun(oneDevice, "%s: %s starts with the device %s, which %s has",
						guest.Machine.Name, guest.Instance, device.Address, other.Instance)
				}
			}
		}
	}
}
