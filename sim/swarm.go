package sim

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/drill"
	"github.com/blixard/blixard/sim/fault"
	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/crashpoint"
)

// profiles has the functions that derive a Config from a seed, by name.
var profiles = map[string]func(seed uint64) Config{
	"swarm": Swarm, "base": baseProfile, "calm": calmProfile, "large": largeProfile,
	"migrating": migratingProfile, "exploring": exploringProfile, "intruded": intrudedProfile, "relocating": relocatingProfile, "containers": containersProfile,
	"copies": copiesProfile, "voting": votingProfile, "deploys": deploysProfile, "restoring": restoringProfile, "lean": leanProfile,
	"limited": limitedProfile, "resuming": resumingProfile, "disks": disksProfile,
}

const standardProfile = "swarm"

// ProfileNames returns the names of all profiles, separated by commas.
func ProfileNames() string { return strings.Join(slices.Sorted(maps.Keys(profiles)), ", ") }

// Profile returns the Config of a seed. The name of the profile may be followed by the only faults
// to enable: base:Isolate,Drop.
func Profile(name string, seed uint64) (Config, error) {
	kind, only, some := strings.Cut(name, ":")
	draw := profiles[kind]
	if draw == nil {
		return Config{}, fmt.Errorf("the profile %q does not exist; use one of %s", kind, ProfileNames())
	}
	c := draw(seed)
	c.Profile = name
	if !some {
		return c, nil
	}
	names := strings.Split(only, ",")
	for _, name := range names {
		if !slices.Contains(fault.Names, name) && !slices.Contains(world.FailpointNames, name) {
			return Config{}, fmt.Errorf("there is no fault %q", name)
		}
	}
	c.Mix.restrictTo(names)
	return c, nil
}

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
	c := Config{Seed: seed, Profile: "swarm"}
	r := chance.Stream(seed, "swarm")
	c.Servers = chance.Pick(r, 1, 1, 1, 1, 1, 3, 3, 3, 3, 3, 3, 3, 3, 5, 5, 7)
	c.Hosts = chance.Pick(r, 0, 0, 1, 2, 4)
	c.Spares = chance.Pick(r, 0, 1, 2, 2)
	mix := drawMix(r)
	c.Mix = &mix
	lease := uint32(chance.Uniform(r, 6, 15)) * 1000
	c.Settings = &logv1.Settings{
		LeaseMs: lease, RenewMs: lease / uint32(3+r.IntN(4)),
		LongLeaseMs:    uint32(chance.Uniform(r, 30, 90)) * 1000,
		DedupeWindowMs: uint32(chance.Uniform(r, 60, 600)) * 1000,
		MaxVmLeaseMs:   chance.Pick[uint32](chance.Stream(seed, "max lease"), 30_000, client.LongOwnLeaseMs, client.LongOwnLeaseMs),
		KillMs:         chance.Pick[uint32](chance.Stream(seed, "kill time"), 0, 0, 0, 10_000, 20_000),

		ServerAbsenceMs: chance.Pick[uint32](chance.Stream(seed, "server absence"), 10_000, 10_000, 20_000, 0),
	}
	c.KeepEntries = chance.Pick[uint64](r, 0, 20, 100, 500)
	mix.Quorum, mix.Disaster = drawQuorum(seed), drawDisaster(seed)
	mix.Drill = chance.Pick(chance.Stream(seed, "drills"), drill.Names()...)
	c.setDefaults()
	drawBias(&c)
	r = chance.Stream(seed, "habits")
	mix.Accounts, mix.Frugal, mix.Ambush = true, r.IntN(2) == 0, chance.Pick(r, 0, 0, 0, 0.1)
	mix.NixShares = seed%50 == 0
	if r.IntN(4) == 0 {
		SmallLimits(&c)
	}
	if mix.Disaster != 0 && r.IntN(4) > 0 {
		Resuming(&c)
	}
	return c
}

// baseProfile is the same kind of world for every seed: a bit of everything.
func baseProfile(seed uint64) Config {
	mix := Mix{
		Rates: world.Rates{
			Latency: time.Millisecond, Drop: 0.01, Duplicate: 0.01, Late: 0.005, Lateness: 10 * time.Second,
			ShimSlow: 0.005, ForkFails: 0.02, BootHangs: 0.02, BootSlow: 0.05, EarlyExit: 0.05, LateExit: 0.05,
			Deaf: 0.1, Greedy: 0.1, SlowKill: 0.1, Zombie: 0.02,
			APIHangs: 0.05, ReplyLost: 0.05, PortTaken: 0.02, StreamSlow: 0.05, StreamBreaks: 0.03, StreamEnds: 0.03, EndFails: 0.05,
			BuildFails: 0.05, BuildSlow: 0.05, NixCollects: 0.1, VolumeFull: 0.1, VolumeGone: 0.1, SnapshotFails: 0.1,
			Disconnect: 0.02, DuplicateLate: 0.05, RevisionAhead: 0.01,
		},
		Workload: client.Workload{
			Clients: 4, Names: 8, Think: time.Second, Files: 2, Repeats: 0.1, Snapshots: 0.1, Backups: 0.2, Sessions: true, Conditional: 20,
		},
		Schedule: fault.Schedule{Every: 6 * time.Second, Longest: 30 * time.Second, Weights: map[string]int{}},
		Safety:   time.Minute,
	}
	mix.Quorum = drawQuorum(seed)
	mix.Accounts = true
	for _, name := range fault.Names {
		mix.Weights[name] = 1
	}
	c := Config{
		Seed: seed, Servers: 3, Hosts: 1, Spares: 1, Profile: "base", Mix: &mix,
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
	c.Servers, c.Hosts, c.KeepEntries = chance.Pick(r, 3, 3, 5, 7), 200+r.IntN(201), max(c.KeepEntries, 500)
	c.scaleUp(c.Hosts * (10 + r.IntN(4)))
	return c
}

// migratingProfile is a swarm with constant live migrations. Two of three seeds add crashes and partitions.
func migratingProfile(seed uint64) Config {
	c := Swarm(seed)
	c.Profile = "migrating"
	Migrations(&c)
	m := c.Mix
	r := chance.Stream(seed, "roaming")
	m.Names = 12
	m.Disaster = 0
	m.VolumeFull = 0.05
	if r.IntN(2) == 0 { // fewer crash points, so that more migrations get far
		for _, name := range slices.Concat(crashpoint.BeforeHandover, crashpoint.FromHandover) {
			if r.IntN(2) == 0 {
				delete(m.Points, name)
			}
		}
	}
	if r.IntN(2) == 0 { // so that the states of a move last
		m.Drop = 0.1
		m.Late = 0.1
		m.Lateness = 4 * time.Second
	}
	if r.IntN(3) > 0 {
		m.Weights = map[string]int{"Crash": 3, "PowerLoss": 1, "Isolate": 2, "OneWay": 2, "Freeze": 1, "Clog": 1}
		m.Every = time.Duration(3+r.IntN(8)) * time.Second
		m.Longest = 15 * time.Second
	}
	return c
}

// exploringProfile is a swarm in which most clients use all of the API.
func exploringProfile(seed uint64) Config {
	c := Swarm(seed)
	c.Profile = "exploring"
	Exploring(&c)
	return c
}

// containersProfile is a swarm in which most clients pull and run container images.
func containersProfile(seed uint64) Config {
	c := Swarm(seed)
	c.Profile = "containers"
	Containers(&c)
	return c
}

// copiesProfile is a swarm in which most clients use disks with copies on other hosts.
func copiesProfile(seed uint64) Config {
	c := Swarm(seed)
	c.Profile = "copies"
	Copies(&c)
	return c
}

// disksProfile is a swarm in which the disks under the copies of volumes misbehave.
func disksProfile(seed uint64) Config {
	c := Swarm(seed)
	c.Profile = "disks"
	Disks(&c)
	return c
}

// deploysProfile is a swarm in which users deploy a project.
func deploysProfile(seed uint64) Config {
	c := Swarm(seed)
	c.Profile = "deploys"
	Deploys(&c)
	return c
}

// relocatingProfile returns a world in which servers are moved and copied all the time.
func relocatingProfile(seed uint64) Config {
	c := Swarm(seed)
	c.Profile = "relocating"
	Relocating(&c)
	return c
}

// votingProfile returns a world in which servers are promoted, demoted and replaced all the time.
func votingProfile(seed uint64) Config {
	c := Swarm(seed)
	c.Profile = "voting"
	Voting(&c)
	return c
}

// restoringProfile is a swarm that always loses all servers, and is restored from a backup.
func restoringProfile(seed uint64) Config {
	c := Swarm(seed)
	c.Profile = "restoring"
	c.Mix.Disaster = 1 + seed%1000
	return c
}

// resumingProfile is a swarm with a restore in the middle of each run.
func resumingProfile(seed uint64) Config {
	c := Swarm(seed)
	c.Profile = "resuming"
	Resuming(&c)
	return c
}

// leanProfile is a swarm in which all servers except one are only hosts. Without replication, the same time covers
// more situations of VMs. A third of the seeds have a restore.
func leanProfile(seed uint64) Config {
	c := Swarm(seed)
	if seed%3 == 0 {
		c = restoringProfile(seed)
	}
	c.Profile = "lean"
	c.Hosts = min(max(c.Hosts+c.Servers-1, 2), 4)
	c.Servers = 1
	return c
}

// limitedProfile is a swarm with small limits.
func limitedProfile(seed uint64) Config {
	c := Swarm(seed)
	c.Profile = "limited"
	SmallLimits(&c)
	return c
}

// intrudedProfile returns a world in which traitors and intruders are active all the time.
func intrudedProfile(seed uint64) Config {
	c := Swarm(seed)
	c.Profile = "intruded"
	Intruders(&c)
	return c
}

// scaleUp sets the number of VMs, with the load and fault rates of a large cluster.
func (c *Config) scaleUp(vms int) {
	m := c.Mix
	m.VMs = vms
	m.Names = vms + vms/10
	m.Clients = 16
	m.Think = 100 * time.Millisecond
	m.Small = false
	m.Every = 500 * time.Millisecond
	m.Safety = time.Minute
	m.Disaster = 0
	m.Drill = ""
	// With hundreds of hosts, the usual rates would always affect one of them.
	m.Drop = m.Drop / 4
	m.Late = m.Late / 4
	m.Duplicate = m.Duplicate / 4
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

// drawRate is 0 in half of the seeds, and up to most in the others.
func drawRate(r *rand.Rand, most float64) float64 {
	if r.IntN(2) == 0 {
		return 0
	}
	return most * r.Float64()
}

// drawMix draws a random subset of the faults, with random rates (swarm testing).
func drawMix(r *rand.Rand) Mix {
	m := Mix{Rates: world.Rates{
		Latency: time.Duration(chance.Uniform(r, 200*time.Microsecond, 10*time.Millisecond)),
		Drop:    drawRate(r, 0.1), Duplicate: drawRate(r, 0.1), Late: drawRate(r, 0.05),
		Lateness: time.Duration(chance.Uniform(r, time.Second, 40*time.Second)),
		ShimSlow: drawRate(r, 0.02), ForkFails: drawRate(r, 0.1), Deaf: drawRate(r, 0.3), BootHangs: drawRate(r, 0.1),
		BootSlow: drawRate(r, 0.2), EarlyExit: drawRate(r, 0.2), LateExit: drawRate(r, 0.2), SlowKill: drawRate(r, 0.5),
		Zombie: drawRate(r, 0.1), Orphan: drawRate(r, 1), Disconnect: drawRate(r, 0.1),
	}}
	m.Uncontained = r.IntN(2) == 0
	m.BuildFails, m.BuildSlow = drawRate(r, 0.2), drawRate(r, 0.2)
	m.Clients, m.Names = 2+r.IntN(4), 3+r.IntN(8)
	m.Think = time.Duration(chance.Uniform(r, 200*time.Millisecond, 3*time.Second))
	m.Every = time.Duration(chance.Uniform(r, 2*time.Second, 20*time.Second))
	m.Longest = time.Duration(chance.Uniform(r, 5*time.Second, 60*time.Second))
	m.Safety = chance.Pick(r, time.Minute, time.Minute, time.Minute, 4*time.Minute)
	m.Small = r.IntN(3) == 0
	m.Weights = map[string]int{}
	// Each fault has its own stream, so that adding one doesn't change the others.
	seed := r.Uint64()
	if r := chance.Stream(seed, "crash points"); r.IntN(2) == 0 {
		m.Points, m.CrashGap = crashpoint.Draw(r), time.Duration(chance.Uniform(r, time.Second, 20*time.Second))
	}
	for _, name := range fault.Names {
		if r := chance.Stream(seed, name); r.IntN(2) == 0 {
			m.Weights[name] = 1 + r.IntN(5)
		}
	}
	m.PauseFails = drawRate(r, 0.3)
	m.APIHangs, m.ReplyLost = drawRate(chance.Stream(seed, "API hangs"), 0.3), drawRate(chance.Stream(seed, "replies lost"), 0.3)
	m.StreamSlow, m.StreamBreaks = drawRate(chance.Stream(seed, "streams slow"), 0.2), drawRate(chance.Stream(seed, "streams break"), 0.2)
	m.StreamEnds = drawRate(chance.Stream(seed, "streams end"), 0.2)
	m.Repeats, m.Updates = drawRate(chance.Stream(seed, "fickle"), 0.8), drawRate(chance.Stream(seed, "renews"), 0.5)
	m.DuplicateLate, m.RevisionAhead = drawRate(chance.Stream(seed, "late copies"), 0.2), drawRate(chance.Stream(seed, "revisions ahead"), 0.05)
	m.NixCollects = drawRate(chance.Stream(seed, "collects"), 0.5)
	m.Files = chance.Pick(chance.Stream(seed, "files"), 0, 1, 3)
	m.VolumeFull = drawRate(chance.Stream(seed, "volumes"), 0.3)
	m.DiskGone = drawRate(chance.Stream(seed, "disks"), 0.1)
	m.VolumeGone, m.PortTaken = drawRate(chance.Stream(seed, "volumes vanish"), 0.4), drawRate(chance.Stream(seed, "ports"), 0.15)
	m.EndFails = drawRate(chance.Stream(seed, "ends fail"), 0.3)
	m.Snapshots, m.SnapshotFails = drawRate(chance.Stream(seed, "snapshots"), 0.4), drawRate(chance.Stream(seed, "snapshots fail"), 0.3)
	m.Backups = drawRate(chance.Stream(seed, "backups"), 0.5)
	m.Sessions = chance.Stream(seed, "errands").IntN(2) == 0
	m.Intruders = chance.Stream(seed, "intruders").IntN(3) == 0
	m.Conditional = int(drawRate(chance.Stream(seed, "careful"), 50))
	m.Migrations = drawRate(chance.Stream(seed, "moves"), 0.6)
	m.Greedy = drawRate(chance.Stream(seed, "greedy"), 0.3)
	m.Shares, m.ShareFails = drawRate(chance.Stream(seed, "virtiofs"), 1), 0.1+0.4*chance.Stream(seed, "shares fail").Float64()
	m.Templates, m.TemplateFails = drawRate(chance.Stream(seed, "templates"), 2), 0.2+0.4*chance.Stream(seed, "template fails").Float64()
	m.TemplateLimit = chance.Pick(chance.Stream(seed, "boots"), 0, 1)
	m.Explorers = chance.Pick(chance.Stream(seed, "explorers"), 0, 0, 1)
	m.MixedFeatures = chance.Stream(seed, "uneven").IntN(4) == 0
	m.SharedPorts = chance.Stream(seed, "ports in common").IntN(3) == 0
	return m
}
