package sim

import (
	"io"
	"time"

	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// Config describes a world. Unset fields mean production defaults and no faults.
type Config struct {
	Seed uint64
	// Servers are hosts too; Hosts are hosts only.
	Servers, Hosts int
	// Spares are machines outside the cluster at first. They alternate between host-only and server.
	Spares   int
	Settings *logv1.Settings
	Mix      *Mix
	Tick     time.Duration
	// KeepEntries is how many log entries servers keep. A server that lags further gets a snapshot.
	KeepEntries uint64
	// Script lists all faults and client operations in time order. If nil, they are drawn from the seed.
	Script []Strike
	// Record keeps every decision, for a transcript.
	Record bool
	// Until and UntilEvent, if set, stop the run at a time or event count, without the final checks.
	Until      time.Duration
	UntilEvent uint64
	// Patience, if set, overrides how long a healed world may take to converge. The shrinker shortens
	// it.
	Patience time.Duration
	// Profile names the profile that produced this Config: see swarm.go.
	Profile string
	// Mutant plants a bug by its name, in a build that carries them: see package
	// sim/mutants.
	Mutant string
	// onMark is called for each event. If it returns false, the event is not handled.
	onMark func(Mark) bool
	// Log, if set, receives every line of the trace.
	Log io.Writer
}

const standardTick = 100 * time.Millisecond

func (c *Config) setDefaults() {
	if c.Servers == 0 {
		c.Servers = 3
	}
	if c.Tick == 0 {
		c.Tick = standardTick
	}
	if c.Mix == nil {
		m := calmMix()
		c.Mix = &m
	}
	settings, err := cluster.CompleteSettings(c.Settings)
	if err != nil {
		panic("sim: settings: " + err.Error())
	}
	c.Settings = settings
}
