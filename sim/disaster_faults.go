package sim

import (
	"math/rand/v2"
	"time"

	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/sim/world"
)

// The faults of a run have ended before its disaster, so the shutdown of the old guests has faults of its own. They
// follow from Mix.Disaster, as the other choices of a disaster do, and so are no steps of a transcript.

// longestStopperFault is the longest time for which such a fault lasts.
const longestStopperFault = 15 * time.Second

// disturbStoppers gives half of the daemons that shut down old guests one fault.
func (s *Simulation) disturbStoppers(seed uint64) {
	random := chance.Stream(seed, "faults of stoppers")
	world.Observe(s.World, func(e world.StopperStarted) {
		if random.IntN(2) == 0 {
			e.Daemon.RunLater(chance.Uniform(random, 0, 2*time.Second), func() { s.strikeStopper(e.Daemon, random) })
		}
	})
}

func (s *Simulation) strikeStopper(daemon *world.Daemon, random *rand.Rand) {
	m := daemon.Machine
	length := chance.Uniform(random, time.Second, longestStopperFault)
	name := chance.Pick(random, "Crash", "Pause", "PowerLoss", "ShimKill", "ShimStop", "ApiHangs", "KillFails")
	s.TraceText(m, name+" during the shutdown of the old guests")
	s.CountEvent("Stopper" + name)

	switch name {
	case "Crash":
		m.StopDaemon(true)
		m.RestartDaemon(length)
	case "Pause":
		daemon.Pause()
		s.RunLater(length, daemon.Resume)
	case "PowerLoss":
		m.PowerOff()
		s.RunLater(length, m.PowerOn)
	case "ShimKill":
		for _, shim := range shimsOf(m) {
			shim.Kill()
		}
	case "ShimStop":
		for _, shim := range shimsOf(m) {
			shim.Paused = true
			s.RunLater(length, shim.Resume)
		}
	default:
		// The failpoint ends with the shutdown, because the restored cluster has no faults yet.
		repair := s.KeepFailing(name, m.Place())
		s.whenEnded(daemon, repair)
	}
}

// whenEnded calls f soon after the end of a daemon.
func (s *Simulation) whenEnded(daemon *world.Daemon, f func()) {
	if daemon.Machine.Executor() != daemon {
		f()
		return
	}
	s.RunLater(int64(100*time.Millisecond), func() { s.whenEnded(daemon, f) })
}

func shimsOf(m *world.Machine) (shims []*world.Shim) {
	for _, dir := range m.Dirs.Values() {
		if dir.Shim != nil {
			shims = append(shims, dir.Shim)
		}
	}
	return shims
}
