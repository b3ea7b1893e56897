package sim

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// profiles has the functions that derive a Config from a seed, by name.
var profiles = map[string]func(seed uint64) Config{"swarm": Swarm, "base": Base, "calm": Calm, "large": Large, "moving": Roaming, "exploring": Explored, "intruded": Betrayed, "relocating": Relocated, "containers": Containerized}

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
		if !slices.Contains(faultNames, name) && !slices.Contains(mishapNames, name) {
			return Config{}, fmt.Errorf("there is no fault %q", name)
		}
	}
	c.Mix.restrictTo(names)
	return c, nil
}

// restrictTo disables all faults except the named ones.
func (m *Mix) restrictTo(names []string) {
	m.Only = append([]string{}, names...)
	m.Quorum, m.Disaster, m.Drill = 0, 0, ""
	for _, name := range faultNames {
		if !slices.Contains(names, name) {
			delete(m.Weights, name)
		}
	}
}

// Swarm draws the cluster size, the settings and the fault rates from the seed. Three of four seeds
// also get a theme.
func Swarm(seed uint64) Config {
	c := Config{Seed: seed, Profile: "swarm"}
	r := newStream(seed, "swarm")
	c.Servers = pickOne(r, 1, 1, 3, 3, 3, 3, 3, 3, 5, 5, 7)
	c.Hosts = pickOne(r, 0, 0, 1, 2, 4)
	c.Spares = pickOne(r, 0, 1, 2, 2)
	mix := drawMix(r)
	c.Mix = &mix
	lease := uint32(uniformDelay(r, 6, 15)) * 1000
	c.Settings = &logv1.Settings{
		LeaseMs: lease, RenewMs: lease / uint32(3+r.IntN(4)),
		LongLeaseMs:    uint32(uniformDelay(r, 30, 90)) * 1000,
		DedupeWindowMs: uint32(uniformDelay(r, 60, 600)) * 1000,
		MaxVmLeaseMs:   pickOne[uint32](newStream(seed, "max lease"), 30_000, longOwnLeaseMs, longOwnLeaseMs),
		KillMs:         pickOne[uint32](newStream(seed, "kill time"), 0, 0, 0, 10_000, 20_000),
	}
	c.KeepEntries = pickOne[uint64](r, 0, 20, 100, 500)
	mix.Quorum, mix.Disaster = drawQuorum(seed), drawDisaster(seed)
	mix.Drill = pickOne(newStream(seed, "drills"), drillNames()...)
	c.setDefaults()
	drawTheme(&c)
	return c
}

// Base is the same kind of world for every seed: a bit of everything.
func Base(seed uint64) Config {
	mix := Mix{
		Rates: Rates{
			Latency: time.Millisecond, Drop: 0.01, Duplicate: 0.01, Late: 0.005, Lateness: 10 * time.Second,
			ShimSlow: 0.005, ForkFails: 0.02, BootHangs: 0.02, BootSlow: 0.05, EarlyExit: 0.05, LateExit: 0.05,
			Deaf: 0.1, Greedy: 0.1, SlowKill: 0.1, Zombie: 0.02,
			ApiHangs: 0.05, ReplyLost: 0.05, PortTaken: 0.02, StreamSlow: 0.05, StreamBreaks: 0.03, StreamEnds: 0.03, EndFails: 0.05,
			BuildFails: 0.05, BuildSlow: 0.05, Collects: 0.1, VolumeFull: 0.1, VolumeGone: 0.1, SnapshotFails: 0.1,
			Disconnect: 0.02, CopyLate: 0.05, RevisionAhead: 0.01,
		},
		Workload: Workload{Clients: 4, Names: 8, Think: time.Second, Files: 2, Fickle: 0.1, Snapshots: 0.1, Backups: 0.2, Errands: true, Careful: 20},
		Schedule: Schedule{Every: 6 * time.Second, Longest: 30 * time.Second, Weights: map[string]int{}},
		Safety:   time.Minute,
	}
	mix.Quorum = drawQuorum(seed)
	for _, name := range faultNames {
		mix.Weights[name] = 1
	}
	c := Config{
		Seed: seed, Servers: 3, Hosts: 1, Spares: 1, Profile: "base", Mix: &mix,
		Settings: &logv1.Settings{LongLeaseMs: 60_000, MaxVmLeaseMs: longOwnLeaseMs, DedupeWindowMs: 300_000},
	}
	c.setDefaults()
	return c
}

// Large is a swarm of 200 to 400 hosts with 2,000 to 5,200 VMs, which are there
// when faults begin.
func Large(seed uint64) Config {
	c := Swarm(seed)
	c.Profile = "large"
	r := newStream(seed, "large")
	c.Servers, c.Hosts, c.KeepEntries = pickOne(r, 3, 3, 5, 7), 200+r.IntN(201), max(c.KeepEntries, 500)
	c.scaleUp(c.Hosts * (10 + r.IntN(4)))
	return c
}

// Roaming is a swarm with constant live migrations. Two of three seeds add crashes and partitions.
func Roaming(seed uint64) Config {
	c := Swarm(seed)
	c.Profile = "moving"
	Moving(&c)
	m, r := c.Mix, newStream(seed, "roaming")
	m.Names, m.Disaster, m.VolumeFull = 12, 0, 0.05
	if r.IntN(2) == 0 { // fewer crash points, so that more migrations get far
		for _, name := range slices.Concat(leavePoints, landPoints) {
			if r.IntN(2) == 0 {
				delete(m.Points, name)
			}
		}
	}
	if r.IntN(2) == 0 { // so that the states of a move last
		m.Drop, m.Late, m.Lateness = 0.1, 0.1, 4*time.Second
	}
	if r.IntN(3) > 0 {
		m.Weights = map[string]int{"Crash": 3, "PowerLoss": 1, "Isolate": 2, "OneWay": 2, "Freeze": 1, "Clog": 1}
		m.Every, m.Longest = time.Duration(3+r.IntN(8))*time.Second, 15*time.Second
	}
	return c
}

// Explored is a swarm in which most clients use all of the API.
func Explored(seed uint64) Config {
	c := Swarm(seed)
	c.Profile = "exploring"
	Exploring(&c)
	return c
}

// Containerized is a swarm in which most clients pull and run container images.
func Containerized(seed uint64) Config {
	c := Swarm(seed)
	c.Profile = "containers"
	Containers(&c)
	return c
}

// Relocated returns a world in which servers are moved and copied all the time.
func Relocated(seed uint64) Config {
	c := Swarm(seed)
	c.Profile = "relocating"
	Relocating(&c)
	return c
}

// Betrayed returns a world in which traitors and intruders are active all the time.
func Betrayed(seed uint64) Config {
	c := Swarm(seed)
	c.Profile = "intruded"
	Intruded(&c)
	return c
}

// scaleUp sets the number of VMs, with the load and fault rates of a large cluster.
func (c *Config) scaleUp(vms int) {
	m := c.Mix
	m.VMs, m.Names, m.Clients, m.Think, m.Small = vms, vms+vms/10, 16, 100*time.Millisecond, false
	m.Every, m.Safety, m.Disaster, m.Drill = 500*time.Millisecond, time.Minute, 0, ""
	// With hundreds of hosts, the usual rates would always affect one of them.
	m.Drop, m.Late, m.Duplicate = m.Drop/4, m.Late/4, m.Duplicate/4
}

// drawQuorum returns Mix.Quorum, which is set in a third of the seeds.
func drawQuorum(seed uint64) uint64 {
	r := newStream(seed, "quorum")
	if r.IntN(3) > 0 {
		return 0
	}
	return 1 + r.Uint64N(1000)
}

// drawDisaster returns Mix.Disaster, which is set in a tenth of the seeds.
func drawDisaster(seed uint64) uint64 {
	r := newStream(seed, "disaster")
	if r.IntN(10) > 0 {
		return 0
	}
	return 1 + r.Uint64N(1000)
}

// Calm is a world in which clients work and nothing goes wrong.
func Calm(seed uint64) Config {
	c := Base(seed)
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
	m := Mix{Rates: Rates{
		Latency: time.Duration(uniformDelay(r, 200*time.Microsecond, 10*time.Millisecond)),
		Drop:    drawRate(r, 0.1), Duplicate: drawRate(r, 0.1), Late: drawRate(r, 0.05),
		Lateness: time.Duration(uniformDelay(r, time.Second, 40*time.Second)),
		ShimSlow: drawRate(r, 0.02), ForkFails: drawRate(r, 0.1), Deaf: drawRate(r, 0.3), BootHangs: drawRate(r, 0.1),
		BootSlow: drawRate(r, 0.2), EarlyExit: drawRate(r, 0.2), LateExit: drawRate(r, 0.2), SlowKill: drawRate(r, 0.5),
		Zombie: drawRate(r, 0.1), Orphan: drawRate(r, 1), Disconnect: drawRate(r, 0.1),
	}}
	m.Loose = r.IntN(2) == 0
	m.BuildFails, m.BuildSlow = drawRate(r, 0.2), drawRate(r, 0.2)
	m.Clients, m.Names = 2+r.IntN(4), 3+r.IntN(8)
	m.Think = time.Duration(uniformDelay(r, 200*time.Millisecond, 3*time.Second))
	m.Every = time.Duration(uniformDelay(r, 2*time.Second, 20*time.Second))
	m.Longest = time.Duration(uniformDelay(r, 5*time.Second, 60*time.Second))
	m.Safety = pickOne(r, time.Minute, time.Minute, time.Minute, 4*time.Minute)
	m.Small = r.IntN(3) == 0
	m.Weights = map[string]int{}
	// Each fault has its own stream, so that adding one doesn't change the others.
	seed := r.Uint64()
	if r := newStream(seed, "crash points"); r.IntN(2) == 0 {
		m.Points, m.CrashGap = drawPoints(r), time.Duration(uniformDelay(r, time.Second, 20*time.Second))
	}
	for _, name := range faultNames {
		if r := newStream(seed, name); r.IntN(2) == 0 {
			m.Weights[name] = 1 + r.IntN(5)
		}
	}
	m.PauseFails = drawRate(r, 0.3)
	m.ApiHangs, m.ReplyLost = drawRate(newStream(seed, "API hangs"), 0.3), drawRate(newStream(seed, "replies lost"), 0.3)
	m.StreamSlow, m.StreamBreaks = drawRate(newStream(seed, "streams slow"), 0.2), drawRate(newStream(seed, "streams break"), 0.2)
	m.StreamEnds = drawRate(newStream(seed, "streams end"), 0.2)
	m.Fickle, m.Renews = drawRate(newStream(seed, "fickle"), 0.8), drawRate(newStream(seed, "renews"), 0.5)
	m.CopyLate, m.RevisionAhead = drawRate(newStream(seed, "late copies"), 0.2), drawRate(newStream(seed, "revisions ahead"), 0.05)
	m.Collects = drawRate(newStream(seed, "collects"), 0.5)
	m.Files = pickOne(newStream(seed, "files"), 0, 1, 3)
	m.VolumeFull = drawRate(newStream(seed, "volumes"), 0.3)
	m.DiskGone = drawRate(newStream(seed, "disks"), 0.1)
	m.VolumeGone, m.PortTaken = drawRate(newStream(seed, "volumes vanish"), 0.4), drawRate(newStream(seed, "ports"), 0.15)
	m.EndFails = drawRate(newStream(seed, "ends fail"), 0.3)
	m.Snapshots, m.SnapshotFails = drawRate(newStream(seed, "snapshots"), 0.4), drawRate(newStream(seed, "snapshots fail"), 0.3)
	m.Backups = drawRate(newStream(seed, "backups"), 0.5)
	m.Errands = newStream(seed, "errands").IntN(2) == 0
	m.Intruders = newStream(seed, "intruders").IntN(3) == 0
	m.Careful = int(drawRate(newStream(seed, "careful"), 50))
	m.Moves = drawRate(newStream(seed, "moves"), 0.6)
	m.Greedy = drawRate(newStream(seed, "greedy"), 0.3)
	m.Shares, m.ShareFails = drawRate(newStream(seed, "virtiofs"), 1), 0.1+0.4*newStream(seed, "shares fail").Float64()
	m.Warm, m.WarmFails = drawRate(newStream(seed, "warm"), 2), 0.2+0.4*newStream(seed, "warm fails").Float64()
	m.Boots = pickOne(newStream(seed, "boots"), 0, 1)
	m.Explorers = pickOne(newStream(seed, "explorers"), 0, 0, 1)
	m.Uneven = newStream(seed, "uneven").IntN(4) == 0
	m.OneMachine = newStream(seed, "ports in common").IntN(3) == 0
	return m
}
