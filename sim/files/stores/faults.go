package stores

import (
	"math/rand/v2"

	"github.com/blixard/blixard/sim/files/strictfs"
	"github.com/blixard/blixard/sim/seed/chance"
)

// rates has the probabilities with which a fault threatens one call of the store.
type rates struct{ kill, full, syncFails, readFails, callFails float64 }

func drawRates(random *rand.Rand) rates {
	draw := func() float64 { return chance.Pick(random, 0, 0.1, 0.4) }
	return rates{kill: draw() / 2, full: draw() / 2, syncFails: draw(), readFails: draw() / 2, callFails: draw()}
}

// drawFaults returns the faults for the next call of a process.
func (t *trial) drawFaults(process *strictfs.Process) strictfs.Faults {
	threat := func(rate, strength float64) float64 {
		if chance.Occurs(t.Random, rate) {
			return strength
		}
		return 0
	}

	faults := strictfs.Faults{
		KillAfterError: 0.1,
		Full:           threat(t.rates.full, 0.1),
		SyncFails:      threat(t.rates.syncFails, 0.1),
		ReadFails:      threat(t.rates.readFails, 0.05),
		CallFails:      threat(t.rates.callFails, chance.Pick(t.Random, 0.01, 0.03, 0.1)),
	}
	if chance.Occurs(t.Random, t.rates.kill) {
		faults.KillAt = process.Steps + 1 + t.Random.IntN(chance.Pick(t.Random, 8, 20, 60))
	}

	// Most harm needs one failed call, after which all others succeed.
	if chance.Occurs(t.Random, t.rates.callFails) {
		faults.FailCallAt = process.Calls + 1 + t.Random.IntN(chance.Pick(t.Random, 4, 15, 60))
	}
	return faults
}

// disturb may end the daemon or the power of a host between two steps. Most of the time a killed daemon has a successor
// before the power fails, because that one finds changes that are not durable.
func (t *trial) disturb(h *host) {
	switch t.Random.IntN(30) {
	case 0, 1:
		h.cutPower()
	case 2:
		h.killDaemon()
	case 3:
		h.restartAndJudge()
	case 4:
		h.cutPower()
		h.restartAndJudge()
	}
}

// fillDisk lets another program take nearly all free space of a host, or release it.
func (t *trial) fillDisk(vm *vm) {
	h := vm.host
	if h.disk.Foreign > 0 {
		t.Tracef("%s has space again", h.name)
		h.disk.Foreign = 0
		return
	}

	// The choices are around the thresholds at which a host purges its trash.
	leftMiB := chance.Pick[int64](t.Random, 0, 2, 5, 20, 50)
	space, _ := h.admin.Space("/")
	h.disk.Foreign = max(space.Free-leftMiB<<20, 1)
	t.Tracef("%s has only %d MiB free", h.name, leftMiB)
	t.CountEvent("FileDiskFilled")
}
