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
	r := chance{seed}.newStream("swarm")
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
		MaxVmLeaseMs:   pickOne[uint32](chance{seed}.newStream("max lease"), 30_000, longOwnLeaseMs, longOwnLeaseMs),
		KillMs:         pickOne[uint32](chance{seed}.newStream("kill time"), 0, 0, 0, 10_000, 20_000),
	}
	c.KeepEntries = pickOne[uint64](r, 0, 20, 100, 500)
	mix.Quorum, mix.Disaster = drawQuorum(seed), drawDisaster(seed)
	mix.Drill = pickOne(chance{seed}.newStream("drills"), slices.Sorted(maps.Keys(drills))...)
	c.setDefaults()
	drawTheme(&c)
	return c
}

// Base is the same kind of world for every seed: a bit of everything.
func Base(seed uint64) Config {
	mix := Mix{
		Latency: time.Millisecond, Drop: 0.01, Duplicate: 0.01, Late: 0.005, Lateness: 10 * time.Second,
		ShimSlow: 0.005, ForkFails: 0.02, Deaf: 0.1, BootHangs: 0.02, BootSlow: 0.05, EarlyExit: 0.05, LateExit: 0.05,
		SlowKill: 0.1, Zombie: 0.02, Disconnect: 0.02, CopyLate: 0.05, RevisionAhead: 0.01, BuildFails: 0.05, BuildSlow: 0.05, ApiHangs: 0.05, ReplyLost: 0.05, StreamSlow: 0.05, StreamBreaks: 0.03, StreamEnds: 0.03, Collects: 0.1, VolumeFull: 0.1, Fickle: 0.1, Clients: 4, Names: 8, Think: time.Second,
		Snapshots: 0.1, Backups: 0.2, SnapshotFails: 0.1, Greedy: 0.1, EndFails: 0.05, VolumeGone: 0.1, PortTaken: 0.02, Errands: true, Careful: 20,
		Files: 2, Every: 6 * time.Second, Longest: 30 * time.Second, Safety: time.Minute, Weights: map[string]int{},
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
	r := chance{seed}.newStream("large")
	c.Servers, c.Hosts, c.KeepEntries = pickOne(r, 3, 3, 5, 7), 200+r.IntN(201), max(c.KeepEntries, 500)
	c.scaleUp(c.Hosts * (10 + r.IntN(4)))
	return c
}

// Roaming is a swarm with constant live migrations. Two of three seeds add crashes and partitions.
func Roaming(seed uint64) Config {
	c := Swarm(seed)
	c.Profile = "moving"
	Moving(&c)
	m, r := c.Mix, chance{seed}.newStream("roaming")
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
	r := chance{seed}.newStream("quorum")
	if r.IntN(3) > 0 {
		return 0
	}
	return 1 + r.Uint64N(1000)
}

// drawDisaster returns Mix.Disaster, which is set in a tenth of the seeds.
func drawDisaster(seed uint64) uint64 {
	r := chance{seed}.newStream("disaster")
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

// Mix holds the fault rates and the workload of a world. drawMix has the range of each field. The
// zero Mix has no faults.
type Mix struct {
	// The network.
	Latency   time.Duration
	Drop      float64
	Duplicate float64
	Late      float64
	Lateness  time.Duration
	// The probabilities of mishaps on hosts.
	ShimSlow, ForkFails, Deaf, BootHangs, BootSlow, EarlyExit, LateExit, SlowKill, Zombie, Orphan float64
	BuildFails, BuildSlow, PauseFails, ApiHangs, ReplyLost, StreamSlow, StreamBreaks, StreamEnds  float64
	Collects                                                                                      float64 // Nix collects garbage right after a build
	EndFails                                                                                      float64 // a Kill or Remove fails or is slow
	VolumeFull, DiskGone, VolumeGone, PortTaken                                                   float64
	SnapshotFails                                                                                 float64 // also restores, loads and transfers
	Greedy                                                                                        float64 // a guest ignores its balloon
	// Shares is the probability that an image VM has a share. If it is set, not every host supports
	// shares. ShareFails is the probability that virtiofsd fails.
	Shares, ShareFails float64
	// OneMachine makes pairs of nodes share their host ports, as with 'blixard up'.
	OneMachine bool
	// Warm is the probability that an eligible VM uses warm starts, and WarmFails that one fails. Boots,
	// if set, overrides how many saved boots a host keeps.
	Warm, WarmFails float64
	Boots           int
	// Snapshots is the probability that an operation on an image VM is about its snapshot.
	Snapshots float64
	// Backups is the fraction of those operations that are about a backup.
	Backups float64
	// Moves is the probability that an operation is about a migration.
	Moves float64
	// Volumes gives most image VMs a writable volume.
	Volumes bool
	// Errands adds a client that uses sessions, and abandons some.
	Errands bool
	// Intruders: machines join with invitations, and users try what they may not.
	Intruders bool
	// Careful is the percentage of VM changes with a uid and revision as their condition. A transcript
	// keeps it, because the conditions follow from the seed and the time.
	Careful int
	// Clients.
	Disconnect float64
	// CopyLate is the probability of a very late duplicate or retry of a request. RevisionAhead is that of a
	// request id with a future revision, as after a restore.
	CopyLate, RevisionAhead float64
	Clients                 int
	Names                   int
	Think                   time.Duration
	// VMs is the number of VMs that are created before faults begin.
	VMs int
	// Fickle is the probability that a client uses the VM that it has just changed. Renews is the
	// probability of an Update.
	Fickle, Renews float64
	// Explorers are clients that use all of the API.
	Explorers int
	// Containers is the number of clients that pull and run container images. They need Files.
	Containers int
	// Loose makes every other machine unable to contain the children of a process VM.
	Loose bool
	// Files is the number of uploaded files, which VMs use as kernels, disks and Nix modules.
	Files int
	// Bulky gives some NixOS VMs a large inline module.
	Bulky bool
	// Uneven makes most machines lack one of Nix, bridges, KVM and QEMU.
	Uneven bool
	// Small makes the machines so small that not all VMs fit.
	Small bool
	// Every is the mean time between two faults; 0: none are drawn.
	Every time.Duration
	// Weights of the faults that are drawn, by name.
	Weights map[string]int
	// Points has the enabled crash points; false means for one crash only. CrashGap is the mean time
	// between two crashes of a machine at busy points.
	Points   map[string]bool
	CrashGap time.Duration
	// Only, if not nil, lists the mishaps that may happen.
	Only []string
	// Longest is how long a fault lasts at most.
	Longest time.Duration
	Safety  time.Duration
	// Disaster, if not 0, is the seed for a loss of all servers after healing, followed by a restore.
	Disaster uint64
	// Quorum, if not 0, is the seed that chooses a quorum to heal before the other machines.
	Quorum uint64
	// Drill, if set, names the drill that ends the run: see drills.go.
	Drill string
}

// calmMix returns the Mix for stories: network latency, but no faults or random clients.
func calmMix() Mix {
	return Mix{Latency: 500 * time.Microsecond, Names: 8, Think: time.Second}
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
	m := Mix{
		Latency: time.Duration(uniformDelay(r, 200*time.Microsecond, 10*time.Millisecond)),
		Drop:    drawRate(r, 0.1), Duplicate: drawRate(r, 0.1), Late: drawRate(r, 0.05),
		Lateness: time.Duration(uniformDelay(r, time.Second, 40*time.Second)),
		ShimSlow: drawRate(r, 0.02), ForkFails: drawRate(r, 0.1), Deaf: drawRate(r, 0.3), BootHangs: drawRate(r, 0.1),
		BootSlow: drawRate(r, 0.2), EarlyExit: drawRate(r, 0.2), LateExit: drawRate(r, 0.2), SlowKill: drawRate(r, 0.5), Zombie: drawRate(r, 0.1), Orphan: drawRate(r, 1), Disconnect: drawRate(r, 0.1), Loose: r.IntN(2) == 0,
		BuildFails: drawRate(r, 0.2), BuildSlow: drawRate(r, 0.2),
		Clients: 2 + r.IntN(4), Names: 3 + r.IntN(8),
		Think:   time.Duration(uniformDelay(r, 200*time.Millisecond, 3*time.Second)),
		Every:   time.Duration(uniformDelay(r, 2*time.Second, 20*time.Second)),
		Longest: time.Duration(uniformDelay(r, 5*time.Second, 60*time.Second)),
		Safety:  pickOne(r, time.Minute, time.Minute, time.Minute, 4*time.Minute),
		Small:   r.IntN(3) == 0,
		Weights: map[string]int{},
	}
	// Each fault has its own stream, so that adding one doesn't change the others.
	weights := chance{r.Uint64()}
	if r := weights.newStream("crash points"); r.IntN(2) == 0 {
		m.Points, m.CrashGap = drawPoints(r), time.Duration(uniformDelay(r, time.Second, 20*time.Second))
	}
	for _, name := range faultNames {
		if r := weights.newStream(name); r.IntN(2) == 0 {
			m.Weights[name] = 1 + r.IntN(5)
		}
	}
	m.PauseFails = drawRate(r, 0.3)
	m.ApiHangs, m.ReplyLost = drawRate(weights.newStream("API hangs"), 0.3), drawRate(weights.newStream("replies lost"), 0.3)
	m.StreamSlow, m.StreamBreaks = drawRate(weights.newStream("streams slow"), 0.2), drawRate(weights.newStream("streams break"), 0.2)
	m.StreamEnds = drawRate(weights.newStream("streams end"), 0.2)
	m.Fickle, m.Renews = drawRate(weights.newStream("fickle"), 0.8), drawRate(weights.newStream("renews"), 0.5)
	m.CopyLate, m.RevisionAhead = drawRate(weights.newStream("late copies"), 0.2), drawRate(weights.newStream("revisions ahead"), 0.05)
	m.Collects = drawRate(weights.newStream("collects"), 0.5)
	m.Files = pickOne(weights.newStream("files"), 0, 1, 3)
	m.VolumeFull = drawRate(weights.newStream("volumes"), 0.3)
	m.DiskGone = drawRate(weights.newStream("disks"), 0.1)
	m.VolumeGone, m.PortTaken = drawRate(weights.newStream("volumes vanish"), 0.4), drawRate(weights.newStream("ports"), 0.15)
	m.EndFails = drawRate(weights.newStream("ends fail"), 0.3)
	m.Snapshots, m.SnapshotFails = drawRate(weights.newStream("snapshots"), 0.4), drawRate(weights.newStream("snapshots fail"), 0.3)
	m.Backups = drawRate(weights.newStream("backups"), 0.5)
	m.Errands = weights.newStream("errands").IntN(2) == 0
	m.Intruders = weights.newStream("intruders").IntN(3) == 0
	m.Careful = int(drawRate(weights.newStream("careful"), 50))
	m.Moves = drawRate(weights.newStream("moves"), 0.6)
	m.Greedy = drawRate(weights.newStream("greedy"), 0.3)
	m.Shares, m.ShareFails = drawRate(weights.newStream("virtiofs"), 1), 0.1+0.4*weights.newStream("shares fail").Float64()
	m.Warm, m.WarmFails = drawRate(weights.newStream("warm"), 2), 0.2+0.4*weights.newStream("warm fails").Float64()
	m.Boots = pickOne(weights.newStream("boots"), 0, 1)
	m.Explorers = pickOne(weights.newStream("explorers"), 0, 0, 1)
	m.Uneven = weights.newStream("uneven").IntN(4) == 0
	m.OneMachine = weights.newStream("ports in common").IntN(3) == 0
	return m
}

// drawFault draws one fault, or nil when the mix has none.
func drawFault(r *rand.Rand, mix *Mix, machines int) Fault {
	total := 0
	for _, name := range faultNames {
		total += mix.Weights[name]
	}
	if total == 0 {
		return nil
	}
	x := r.IntN(total)
	for _, name := range faultNames {
		if x -= mix.Weights[name]; x < 0 {
			return faultKinds[name].drawRandom(dice{r, mix, machines})
		}
	}
	return nil
}

// dice draws the parameters of faults.
type dice struct {
	*rand.Rand
	mix      *Mix
	machines int
}

// drawNode returns a random machine. In a large cluster, half of the draws are among the first
// eight, which include the servers.
func (d dice) drawNode() N {
	if d.machines > maxSideBits && d.IntN(2) == 0 {
		return N(1 + d.IntN(8))
	}
	return N(1 + d.IntN(d.machines))
}

// maxSideBits is the number of bits in the mask of a partition. In larger clusters, machines share
// bits.
const maxSideBits = 60

func (d dice) drawSide() int { return 2 * (1 + d.IntN(1<<min(d.machines, maxSideBits)-1)) }

// sideOf returns a machine's side of a partition: 0 or 1.
func sideOf(side int, m *Machine) int { return side >> (1 + (m.Index-1)%maxSideBits) & 1 }

func (d dice) drawDuration() time.Duration {
	return time.Duration(uniformDelay(d.Rand, 100*time.Millisecond, d.mix.Longest)).Truncate(time.Millisecond)
}
