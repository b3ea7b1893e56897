package sim

// judgeDevices checks that a host device is in one guest at a time. The check uses the process
// table, not the daemon's reports.
type judgeDevices struct{}

const oneDevice = "a device is one VM's"

func (j *judgeDevices) subscribe(w *env) {
	on(w, func(e GuestStarted) { j.onGuestStart(w, e.Guest) })
}

func (j *judgeDevices) onGuestStart(w *env, g *guest) {
	for _, d := range g.devices {
		w.checks["devices"]++
		for _, other := range g.m.guests {
			for _, o := range other.devices {
				if other != g && o.Address == d.Address {
					w.failRun(oneDevice, "%s: %s starts with the device %s, which %s has", g.m.Name, g.instance, d.Address, other.instance)
				}
			}
		}
	}
}
