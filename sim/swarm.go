package sim

import (
	"math/rand/v2"
	"slices"
	"time"

	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/drill"
	"github.com/blixard/blixard/sim/fault"
	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/crashpoint"
)

// restrictTo disables all faults except the named ones.
func (m *Mix) restrictTo(names []string) {
	m.Only = append([]string{}, names...)
	m.Quorum = 0
	m.Disaster = 0
	m.Drill = ""
	m.Ambush = 0

	for _, name := range fault.Names {
		if !slices.Contains(names, name) {
			delete(m.Weights, name)
		}
	}
}

// Swarm draws the cluster size, the settings and the fault rates from the seed. Most seeds
// also get a bias.
func Swarm(seed uint64) Config {
	c := drawWorld(seed)
	drawBias(&c)
	drawHabits(&c)
	return c
}

// drawWorld draws a swarm without a bias.
func drawWorld(seed uint64) Config {
	c := Config{Seed: seed, Profile: "swarm"}
	r := chance.Stream(seed, "swarm")
	c.Servers = chance.Pick(r, 1, 1, 1, 1, 1, 3, 3, 3, 3, 3, 3, 3, 3, 5, 5, 7)
	c.Hosts = chance.Pick(r, 0, 0, 1, 2, 4)
	c.Spares = chance.Pick(r, 0, 1, 2, 2)

	mix := drawMix(r)
	c.Mix = &mix
	c.Settings = drawSettings(r, seed)
	c.KeepEntries = chance.Pick[uint64](r, 0, 20, 100, 500)

	// How the run ends.
	mix.Quorum = drawQuorum(seed)
	mix.Disaster = drawDisaster(seed)
	mix.Drill = chance.Pick(chance.Stream(seed, "drills"), drill.Names()...)

	c.setDefaults()
	return c
}

// drawHabits draws what combines with any bias.
func drawHabits(c *Config) {
	seed := c.Seed
	mix := c.Mix
	habits := chance.Stream(seed, "habits")
	mix.Accounts = true
	mix.PublicAPI = drawPublicAPI(seed)
	mix.Frugal = habits.IntN(2) == 0
	mix.Ambush = chance.Pick(habits, 0, 0, 0, 0.1)
	mix.NixShares = seed%50 == 0
	mix.ScheduledBackups = chance.Stream(seed, "has backups").IntN(10) == 0
	if habits.IntN(4) == 0 {
		SmallLimits(c)
	}
	if mix.hasDisaster() && habits.IntN(4) > 0 {
		Resuming(c)
	}
	mix.Meddlers = chance.Pick(habits, 0, 0, 0, 1)
}

// drawSettings draws the settings of a swarm. 0 means the default of production.
func drawSettings(r *rand.Rand, seed uint64) *logv1.Settings {
	pickMs := func(stream string, values ...uint32) uint32 {
		return chance.Pick(chance.Stream(seed, stream), values...)
	}

	leaseMs := uint32(chance.Uniform(r, 6, 15)) * 1000
	settings := &logv1.Settings{
		ImageRetentionMs: []uint32{0, 10_000, 30_000}[seed%3],
		LeaseMs:          leaseMs,
		RenewMs:          leaseMs / uint32(3+r.IntN(4)),
		LongLeaseMs:      uint32(chance.Uniform(r, 30, 90)) * 1000,
		DedupeWindowMs:   uint32(chance.Uniform(r, 60, 600)) * 1000,
		MaxVmLeaseMs:     pickMs("max lease", 30_000, client.LongOwnLeaseMs, client.LongOwnLeaseMs),
		KillMs:           pickMs("kill time", 0, 0, 0, 10_000, 20_000),
		ServerAbsenceMs:  pickMs("server absence", 10_000, 10_000, 20_000, 0),

		// Some clusters come from the first release, and their admin has not raised the version.
		ClusterVersion: chance.Pick[uint32](chance.Stream(seed, "cluster version"), 0, 0, 0, 0, 0, 1),
	}

	// The default times cost the most renewals.
	switch chance.Stream(seed, "times").IntN(6) {
	case 0, 1:
		setLease(settings, record.DefaultLeaseMs)
	case 2:
		setLease(settings, record.CautiousLeaseMs)
	}
	return settings
}

// setLease sets the lease, and leaves the times that follow from it to production.
func setLease(settings *logv1.Settings, leaseMs uint32) {
	settings.LeaseMs = leaseMs
	settings.RenewMs = 0
	settings.KillMs = 0
}

// baseRates are the rates of baseProfile.
var baseRates = world.Rates{
	Latency:   time.Millisecond,
	Drop:      0.01,
	Duplicate: 0.01,
	Late:      0.005,
	Lateness:  10 * time.Second,

	ShimSlow:  0.005,
	ForkFails: 0.02,
	BootHangs: 0.02,
	BootSlow:  0.05,
	EarlyExit: 0.05,
	LateExit:  0.05,
	Deaf:      0.1,
	Greedy:    0.1,
	SlowKill:  0.1,
	Zombie:    0.02,

	ShimStalls:   0.03,
	FreezerFails: 0.02,

	APIHangs:     0.05,
	ReplyLost:    0.05,
	PortTaken:    0.02,
	StreamSlow:   0.05,
	StreamBreaks: 0.03,
	StreamEnds:   0.03,
	EndFails:     0.05,
	KernelFails:  0.05,

	BuildFails:    0.05,
	BuildSlow:     0.05,
	SwitchFails:   0.05,
	NixCollects:   0.1,
	VolumeFull:    0.1,
	VolumeGone:    0.1,
	SnapshotFails: 0.1,

	Disconnect:    0.02,
	DuplicateLate: 0.05,
	RevisionAhead: 0.01,
}

// baseProfile is the same kind of world for every seed: a bit of everything.
func baseProfile(seed uint64) Config {
	equalWeights := map[string]int{}
	for _, name := range fault.Names {
		equalWeights[name] = 1
	}

	mix := Mix{
		Rates: baseRates,
		Workload: client.Workload{
			Clients:     4,
			Names:       8,
			Think:       time.Second,
			Files:       2,
			Repeats:     0.1,
			Snapshots:   0.1,
			Sessions:    true,
			Conditional: 20,
			Accounts:    true,
			PublicAPI:   drawPublicAPI(seed),
		},
		Schedule: fault.Schedule{Every: 6 * time.Second, Longest: 30 * time.Second, Weights: equalWeights},
		Safety:   time.Minute,
		Quorum:   drawQuorum(seed),
	}

	c := Config{
		Seed:     seed,
		Servers:  3,
		Hosts:    1,
		Spares:   1,
		Profile:  "base",
		Mix:      &mix,
		Settings: &logv1.Settings{LongLeaseMs: 60_000, MaxVmLeaseMs: client.LongOwnLeaseMs, DedupeWindowMs: 300_000},
	}
	c.setDefaults()
	return c
}

// largeProfile is a swarm of 200 to 400 hosts with 2,000 to 5,200 VMs, which are there
// when faults begin.
func largeProfile(seed uint64) Config {
	c := Swarm(seed)
	c.Profile = "large"

	r := chance.Stream(seed, "large")
	c.Servers = chance.Pick(r, 3, 3, 5, 7)
	c.Hosts = 200 + r.IntN(201)
	c.KeepEntries = max(c.KeepEntries, 500)

	vmsPerHost := 10 + r.IntN(4)
	c.scaleUp(c.Hosts * vmsPerHost)
	return c
}

// scaleUp sets the number of VMs, with the load and fault rates of a large cluster.
func (c *Config) scaleUp(vms int) {
	mix := c.Mix
	mix.VMs = vms
	mix.ScheduledBackups = false // no server saves so many VMs within seconds
	mix.Names = vms + vms/10
	mix.Clients = 16
	mix.Think = 100 * time.Millisecond
	mix.Small = false
	mix.Every = 500 * time.Millisecond
	mix.Safety = time.Minute
	mix.Disaster = 0
	mix.Drill = ""

	// With hundreds of hosts, the usual rates would always affect one of them.
	mix.Drop /= 4
	mix.Late /= 4
	mix.Duplicate /= 4
}

// drawQuorum returns Mix.Quorum, which is set in a third of the seeds.
func drawQuorum(seed uint64) uint64 {
	r := chance.Stream(seed, "quorum")
	if r.IntN(3) > 0 {
		return 0
	}
	return 1 + r.Uint64N(1000)
}

// drawDisaster returns Mix.Disaster, which is set in a tenth of the seeds.
func drawDisaster(seed uint64) uint64 {
	r := chance.Stream(seed, "disaster")
	if r.IntN(10) > 0 {
		return 0
	}
	return 1 + r.Uint64N(1000)
}

// calmProfile is a world in which clients work and nothing goes wrong.
func calmProfile(seed uint64) Config {
	c := baseProfile(seed)
	c.Profile = "calm"
	c.Mix.restrictTo(nil)
	return c
}

// drawPublicAPI selects an eighth of the seeds, because such a run is about a sixth slower. The checker "api" makes
// its own calls in each seed.
func drawPublicAPI(seed uint64) bool { return chance.Stream(seed, "public API").IntN(8) == 0 }

// drawRate is 0 in half of the seeds, and up to most in the others.
func drawRate(r *rand.Rand, most float64) float64 {
	if r.IntN(2) == 0 {
		return 0
	}
	return most * r.Float64()
}

// drawMix draws a random subset of the faults, with random rates (swarm testing).
func drawMix(r *rand.Rand) Mix {
	var mix Mix
	mix.Latency = drawDuration(r, 200*time.Microsecond, 10*time.Millisecond)
	mix.Drop = drawRate(r, 0.1)
	mix.Duplicate = drawRate(r, 0.1)
	mix.Late = drawRate(r, 0.05)
	mix.Lateness = drawDuration(r, time.Second, 40*time.Second)

	mix.ShimSlow = drawRate(r, 0.02)
	mix.ForkFails = drawRate(r, 0.1)
	mix.Deaf = drawRate(r, 0.3)
	mix.BootHangs = drawRate(r, 0.1)
	mix.BootSlow = drawRate(r, 0.2)
	mix.EarlyExit = drawRate(r, 0.2)
	mix.LateExit = drawRate(r, 0.2)
	mix.SlowKill = drawRate(r, 0.5)
	mix.Zombie = drawRate(r, 0.1)
	mix.Orphan = drawRate(r, 1)
	mix.Disconnect = drawRate(r, 0.1)
	mix.Uncontained = r.IntN(2) == 0
	mix.BuildFails = drawRate(r, 0.2)
	mix.BuildSlow = drawRate(r, 0.2)

	mix.Clients = 2 + r.IntN(4)
	mix.Names = 3 + r.IntN(8)
	mix.Think = drawDuration(r, 200*time.Millisecond, 3*time.Second)

	mix.Every = drawDuration(r, 2*time.Second, 20*time.Second)
	mix.Longest = drawDuration(r, 5*time.Second, 60*time.Second)
	mix.Safety = chance.Pick(r, time.Minute, time.Minute, time.Minute, 4*time.Minute)
	mix.Small = r.IntN(3) == 0

	seed := r.Uint64()
	mix.PauseFails = drawRate(r, 0.3)

	// Each of the remaining choices has its own stream, so that adding one doesn't change the others.
	mix.drawFaults(seed)
	mix.drawRates(seed)
	mix.drawWorkload(seed)
	mix.MixedFeatures = chance.Stream(seed, "uneven").IntN(4) == 0
	mix.MixedCPUs = chance.Stream(seed, "cpus").IntN(3) == 0
	mix.WithoutFreezer = chance.Pick(chance.Stream(seed, "freezers"), 0, 0, 0, 1, 2, 3)
	return mix
}

// drawFaults enables each kind of fault, and the crash points, in half of the seeds.
func (m *Mix) drawFaults(seed uint64) {
	if r := chance.Stream(seed, "crash points"); r.IntN(2) == 0 {
		m.Points = crashpoint.Draw(r)
		m.CrashGap = drawDuration(r, time.Second, 20*time.Second)
	}

	m.Weights = map[string]int{}
	for _, name := range fault.Names {
		if r := chance.Stream(seed, name); r.IntN(2) == 0 {
			m.Weights[name] = 1 + r.IntN(5)
		}
	}
}

// drawRates draws how often single operations fail.
func (m *Mix) drawRates(seed uint64) {
	stream := func(name string) *rand.Rand { return chance.Stream(seed, name) }

	m.APIHangs = drawRate(stream("API hangs"), 0.3)
	m.ReplyLost = drawRate(stream("replies lost"), 0.3)
	m.StreamSlow = drawRate(stream("streams slow"), 0.2)
	m.StreamBreaks = drawRate(stream("streams break"), 0.2)
	m.StreamEnds = drawRate(stream("streams end"), 0.2)
	m.DuplicateLate = drawRate(stream("late copies"), 0.2)
	m.RevisionAhead = drawRate(stream("revisions ahead"), 0.05)

	m.NixCollects = drawRate(stream("collects"), 0.5)
	m.VolumeFull = drawRate(stream("volumes"), 0.3)
	m.DiskGone = drawRate(stream("disks"), 0.1)
	m.VolumeGone = drawRate(stream("volumes vanish"), 0.4)
	m.PortTaken = drawRate(stream("ports"), 0.15)
	m.EndFails = drawRate(stream("ends fail"), 0.3)
	m.SnapshotFails = drawRate(stream("snapshots fail"), 0.3)
	m.Greedy = drawRate(stream("greedy"), 0.3)
	m.ShimStalls = drawRate(stream("shims stall"), 0.2)
	m.FreezerFails = drawRate(stream("freezers fail"), 0.2)
	m.ShareFails = 0.1 + 0.4*stream("shares fail").Float64()
	m.TemplateFails = 0.2 + 0.4*stream("template fails").Float64()
	m.KernelFails = 0.1 + 0.15*stream("kernels fail").Float64()
	m.SwitchFails = 0.2 + 0.3*stream("switches fail").Float64()
}

// drawWorkload draws which features the clients use, and how often.
func (m *Mix) drawWorkload(seed uint64) {
	stream := func(name string) *rand.Rand { return chance.Stream(seed, name) }

	m.Repeats = drawRate(stream("fickle"), 0.8)
	m.Updates = drawRate(stream("renews"), 0.5)
	m.Files = chance.Pick(stream("files"), 0, 1, 3)
	m.Snapshots = drawRate(stream("snapshots"), 0.4)
	m.Sessions = stream("errands").IntN(2) == 0
	m.BackupRestores = stream("backup restores").IntN(3) == 0
	m.Intruders = stream("intruders").IntN(3) == 0
	m.Conditional = int(drawRate(stream("careful"), 50))
	m.Migrations = drawRate(stream("moves"), 0.6)
	m.Shares = drawRate(stream("virtiofs"), 1)
	m.Templates = drawRate(stream("templates"), 2)
	m.TemplateLimit = chance.Pick(stream("boots"), 0, 1)
	m.Explorers = chance.Pick(stream("explorers"), 0, 0, 1)
	m.SharedPorts = stream("ports in common").IntN(3) == 0
}

func drawDuration(r *rand.Rand, least, most time.Duration) time.Duration {
	return time.Duration(chance.Uniform(r, least, most))
}
