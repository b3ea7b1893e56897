package sim

import (
	"io"
	"time"

	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/fault"
	"github.com/blixard/blixard/sim/files"
	"github.com/blixard/blixard/sim/world"
)

// Config describes a world. Unset fields mean production defaults and no faults.
type Config struct {
	Seed uint64
	// Varied, if set, changes the later choices of the seed.
	Varied world.Variation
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
	Script []fault.Step
	// Record keeps every decision, for a transcript.
	Record bool
	// Until and UntilEvent, if set, stop the run at a time or event count, without the final checks.
	Until      time.Duration
	UntilEvent uint64
	// ConvergenceTimeout, if set, overrides how long a healed world may take to converge. The shrinker shortens
	// it.
	ConvergenceTimeout time.Duration
	// Profile names the profile that produced this Config: see profiles.go.
	Profile string
	// Mutant plants a bug by its name, in a build that carries them: see package
	// sim/mutants.
	Mutant string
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
		m := CalmMix()
		c.Mix = &m
	}

	settings, err := record.SettingsWithDefaults(c.Settings)
	if err != nil {
		panic("sim: settings: " + err.Error())
	}
	c.Settings = settings
}

// skipsCostlyCheckers reports whether a run omits the costly predictors, as three of four random seeds do.
// Stories, transcripts and the searches for planted bugs have all checkers.
func (c *Config) skipsCostlyCheckers() bool {
	isRandomSeed := c.Profile != "" && c.Script == nil && c.Mutant == ""
	return isRandomSeed && c.Seed%4 != 0
}

// world returns the part of c that describes the machines.
func (c *Config) world() world.Config {
	return world.Config{
		Seed:          c.Seed,
		Varied:        c.Varied,
		Servers:       c.Servers,
		Hosts:         c.Hosts,
		Spares:        c.Spares,
		Settings:      c.Settings,
		Tick:          c.Tick,
		KeepEntries:   c.KeepEntries,
		Hardware:      c.Mix.Hardware,
		LargeMachines: c.Mix.VMs > 0,
		LimitedShares: c.Mix.Shares > 0,
		Rates:         &c.Mix.Rates,
		Scripted:      c.Script != nil,
		Record:        c.Record || c.Script != nil,
		Until:         c.Until,
		UntilEvent:    c.UntilEvent,
		Mutant:        c.Mutant,
		Log:           c.Log,
	}
}

// Mix holds the workload and the fault rates of a run. drawMix has the range of each field. The
// zero Mix has no faults.
type Mix struct {
	world.Hardware
	world.Rates
	client.Workload
	fault.Schedule
	record.Limits

	// FileTrials, if set, replaces the cluster with trials of package sim/files. All other fields are then ignored.
	FileTrials files.Subject
	// ReplicaTrials, if not 0, does the same with so many runs of [blocks.RunModel].
	ReplicaTrials int
	// Safety is the length of the phase with faults.
	Safety time.Duration
	// Disaster, if not 0, is the seed for a loss of all servers after that phase, followed by a restore.
	Disaster uint64
	// Afterwards, if not 0, is the length of a second phase with faults, in the restored cluster.
	Afterwards time.Duration
	// Again ends that phase with a second loss and restore, which a third phase follows.
	Again bool
	// Quorum, if not 0, is the seed that chooses a quorum to heal before the other machines.
	Quorum uint64
	// VerifiesOften is set if the cluster is founded with a short verify interval. A user ends that after the faults, so
	// that the cluster comes to rest.
	VerifiesOften bool
	// Drill, if set, names the drill that ends the run: see package sim/drill.
	Drill string
}

func (m *Mix) hasDisaster() bool           { return m.Disaster != 0 }
func (m *Mix) hasFaultsAfterRestore() bool { return m.Afterwards != 0 }
func (m *Mix) healsQuorumFirst() bool      { return m.Quorum != 0 }

// CalmMix returns the Mix for stories: network latency, but no faults or random clients.
func CalmMix() Mix {
	return Mix{
		Rates:    world.Rates{Latency: 500 * time.Microsecond},
		Workload: client.Workload{Names: 8, Think: time.Second},
	}
}
