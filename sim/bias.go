package sim

import (
	"maps"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/sim/drill"
	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/sim/world/crashpoint"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/shim"
)

// A bias makes one kind of fault or operation frequent. Some bugs need a sequence that is too rare
// in a uniform mix.
type bias struct {
	weight int // relative to the other biases
	apply  func(*Config)
}

var biases = []bias{
	{1, Crashes},
	{1, SlowDisksAndCrashes},
	{1, ShortLog},
	{1, busy},
	{1, BusyAndCrashes},
	{1, LossyNetwork},
	{3, SlowNetwork},
	{1, VeryLossyNetwork},
	{1, GuestExits},
	{1, QuickConvergence},
	{1, QuorumOnly},
	{1, BootHangs},
	{1, IgnoredShutdowns},
	{1, Crowded},
	{1, RapidChanges},
	{1, Updates},
	{1, Lagging},
	{1, LateDuplicates},
	{2, LargeSpecs},
	{3, Contended},

	// These have many steps at which something may go wrong, each of which a soak must see.
	{2, Upgrades},
	{2, orphans},
	{2, shimCrashes},
	{3, Ballooning},
	{14, Migrations},
	{10, snapshotFailures},
	{7, snapshotCrashes},
	{4, Templates},
	{5, Exploring},
	{3, Relocating},
	{3, Voting},
	{2, actionCrashes},
	{2, clones},
	{6, Suspending},
	{3, Overcommitted},
	{2, Domains},
}

// drawBias gives fourteen of fifteen seeds a bias.
func drawBias(c *Config) {
	total := 0
	for _, b := range biases {
		total += b.weight
	}

	// Two thirds of the seeds get one of biases.
	draw := chance.Stream(c.Seed, "theme").IntN(3 * total)
	for _, b := range biases {
		draw -= 2 * b.weight
		if draw < 0 {
			b.apply(c)
			return
		}
	}

	// In the remaining third, draw is now below total.
	switch {
	case draw < total/4:
		Containers(c)
	case draw < total*3/5:
		Copies(c)
	case draw < total*3/4:
		Deploys(c)
	case draw < total*4/5:
		Dependencies(c)
	}
}

// Crashes kills a daemon or machine about every second.
func Crashes(c *Config) {
	c.Mix.Every = time.Second
	c.Mix.Weights = map[string]int{"Crash": 10, "PowerLoss": 5, "Isolate": 1, "DiskError": 2}
	c.Mix.Longest = 10 * time.Second
}

// SlowDisksAndCrashes causes crashes while many writes are pending.
func SlowDisksAndCrashes(c *Config) {
	Crashes(c)
	c.Mix.Every = 500 * time.Millisecond
	c.Mix.Weights["DiskSlow"] = 10
	c.Mix.Weights["DiskStall"] = 10
}

// ShortLog compacts the log early, so that lagging servers need snapshots.
func ShortLog(c *Config) {
	Crashes(c)
	busy(c)
	c.KeepEntries = 5
	c.Servers = 3
}

// SmallLimits lowers most of record.Limits, and the age of templates, so far that a short run reaches them.
func SmallLimits(c *Config) {
	r := chance.Stream(c.Seed, "limits")
	c.Mix.Limits = record.Limits{
		Answers:           chance.Pick(r, 0, 20, 60),
		Removals:          chance.Pick(r, 0, 1, 3, 10),
		EventBytes:        chance.Pick(r, 0, 500, 5000),
		EventAge:          uint64(chance.Pick(r, 0, 20*time.Second)),
		PerEntry:          chance.Pick(r, 0, 2, 4),
		Repairs:           chance.Pick(r, 0, 1, 2),
		Drains:            chance.Pick(r, 0, 1),
		Generations:       chance.Pick(r, 0, 1, 2),
		Kernels:           chance.Pick(r, 0, 1),
		OpenSessions:      chance.Pick(r, 0, 1, 2),
		StartFailures:     chance.Pick(r, 0, 2),
		RefusedBoots:      chance.Pick(r, 0, 2),
		Orphans:           chance.Pick(r, 0, 1),
		BatchBytes:        chance.Pick(r, 0, 300, 3000),
		FlushBytes:        chance.Pick(r, 0, 1, 2000),
		Evictions:         chance.Pick(r, 0, 1),
		FutureRefusals:    chance.Pick(r, 0, 2),
		ArtifactAge:       uint64(chance.Pick(r, 0, 30*time.Second)),
		OtherBoots:        chance.Pick(r, 0, 2),
		FloatingAddresses: chance.Pick(r, 0, 1),
	}
	c.Mix.TemplateIdle = chance.Pick(r, 0, 10*time.Second)
	c.Mix.Limits.StagedAge = uint64(chance.Pick(r, 0, 3*time.Second))
}

// LargeSpecs restarts servers while a few VMs have large specs.
func LargeSpecs(c *Config) {
	QuickConvergence(c)
	reduceFaults(c)
	c.Servers = min(c.Servers, 3)
	c.Mix.LargeSpecs = true
	c.Mix.Names = 4
	c.Mix.Safety = 30 * time.Second
	c.Mix.Weights = map[string]int{"Crash": 1}
	c.Mix.Every = 4 * time.Second
}

// busy has many clients, for a minute at most.
func busy(c *Config) {
	c.Mix.Clients = 8
	c.Mix.Think = 100 * time.Millisecond
	c.Mix.Safety = time.Minute
}

// BusyAndCrashes combines busy and Crashes.
func BusyAndCrashes(c *Config) {
	Crashes(c)
	busy(c)
}

// LossyNetwork drops and delays many messages.
func LossyNetwork(c *Config) {
	busy(c)
	c.Servers = max(c.Servers, 3)
	c.Mix.Drop = 0.2
	c.Mix.Late = 0.2
	c.Mix.Lateness = 2 * time.Second
}

// SlowNetwork delays and duplicates many messages.
func SlowNetwork(c *Config) {
	busy(c)
	c.Mix.Drop = 0
	c.Mix.Duplicate = 0.2
	c.Mix.Late = 0.3
	c.Mix.Lateness = 5 * time.Second
}

// VeryLossyNetwork drops 40% of the messages, which exposes missing retries. The cluster is small and its
// fences are short, or its hosts would never all have a lease at once.
func VeryLossyNetwork(c *Config) {
	LossyNetwork(c)
	c.Servers = 3
	c.Hosts = min(c.Hosts, 1)
	QuickConvergence(c)
	c.Mix.Drop = 0.4
	c.Settings.KillMs = min(c.Settings.KillMs, 5000)
}

// GuestExits has VMs end by themselves.
func GuestExits(c *Config) {
	reduceFaults(c)
	c.Mix.EarlyExit = 0.3
	c.Mix.LateExit = 0.6
}

// Disasters loses all servers at the end, in every seed, while much changes and
// leases are long.
func Disasters(c *Config) {
	c.Mix.Disaster = 1 + c.Seed%1000
	c.Mix.Quorum = 0
	c.Mix.Think = min(c.Mix.Think, 500*time.Millisecond)
	c.Settings.LongLeaseMs = 60_000
	c.Mix.DuplicateLate = 0.2
}

// Resuming loses all servers in the middle of the run. Clients, intruders and faults continue in the restored cluster.
func Resuming(c *Config) {
	mix := c.Mix
	mix.Disaster = 1 + c.Seed%1000
	mix.Quorum = 0
	mix.Intruders = true
	mix.Safety = min(mix.Safety, time.Minute)

	mix.Afterwards = 40 * time.Second
	if mix.Deployers > 0 { // a deploy takes longer than a request
		mix.Afterwards = 2 * time.Minute
	}
	mix.Again = chance.Stream(c.Seed, "again").IntN(3) == 0
}

// QuickConvergence shortens the time in which a healed world must come to rest.
func QuickConvergence(c *Config) { c.Settings.LongLeaseMs = 20_000 }

// QuorumOnly heals a quorum first, and kills many leaders before.
func QuorumOnly(c *Config) {
	QuickConvergence(c)
	Crashes(c)
	c.Servers = max(c.Servers, 3)
	c.Mix.Quorum = c.Seed
}

// LateDuplicates delivers duplicates of requests after the deduplication window.
func LateDuplicates(c *Config) {
	c.Settings.DedupeWindowMs = 60_000
	c.Mix.Think = min(c.Mix.Think, time.Second)
	c.Mix.Safety = 4 * time.Minute
	c.Mix.DuplicateLate = 0.3
	c.Mix.RevisionAhead = 0.1
}

// Upgrades upgrades and downgrades binaries.
func Upgrades(c *Config) {
	c.Hosts = max(c.Hosts, 1)
	c.Mix.Every = 2 * time.Second
	c.Mix.Weights = map[string]int{"Upgrade": 3, "Rolling": 2, "Crash": 1}
	c.Mix.Longest = 20 * time.Second
}

// BootHangs makes every boot hang until healing, with few other faults.
func BootHangs(c *Config) {
	QuickConvergence(c)
	reduceFaults(c)
	c.Mix.BootHangs = 1
}

// reduceFaults leaves only faults that don't cost a lease, and makes clients change each VM less
// often.
func reduceFaults(c *Config) {
	c.Mix.Weights = map[string]int{"Clog": 1, "DiskSlow": 1, "WallJump": 1}
	c.Mix.Longest = time.Second
	c.Mix.Drop = 0
	c.Mix.Points = nil
	c.Mix.Clients = 4
	c.Mix.Names = 16
	c.Mix.Think = 2 * time.Second
	c.Mix.Repeats = 0
	c.Mix.Updates = 0
}

// IgnoredShutdowns has VMs ignore their power button.
func IgnoredShutdowns(c *Config) {
	QuickConvergence(c)
	c.Mix.Deaf = 1
}

// Crowded creates more VMs than the machines can hold.
func Crowded(c *Config) {
	busy(c)
	QuickConvergence(c)
	c.Hosts = min(c.Hosts, 1)
	c.Mix.Small = true
	c.Mix.Names = 16
}

// Contended has many VMs compete for the devices and ports of two hosts.
func Contended(c *Config) {
	c.useImageVMs()
	c.Servers = 1
	c.Hosts = 1
	c.Spares = 0
	c.Mix.Names = 20
	c.Mix.Think = 200 * time.Millisecond
	c.Mix.Safety = time.Minute
	c.Mix.Migrations = 0

	c.enablePoints(chance.Stream(c.Seed, "contended"), 2, crashOnce, crashpoint.Action[vmm.Remove].Names()...)
}

// RapidChanges makes clients change a VM again before its host has reported the previous change.
func RapidChanges(c *Config) {
	busy(c)
	c.Mix.Clients = 4
	c.Mix.Repeats = 0.8
	c.Mix.Updates = 0
	c.Mix.Late = 0.2
	c.Mix.Lateness = 2 * time.Second
}

// Updates updates a few VMs about as often as their builds finish. Messages are sometimes late, and
// Nix collects garbage while two specs are in use.
func Updates(c *Config) {
	c.Mix.Clients = 4
	c.Mix.Names = 4
	c.Mix.Think = 4 * time.Second
	c.Mix.Repeats = 0
	c.Mix.Updates = 0.5
	c.Mix.Late = 0.1
	c.Mix.Lateness = 5 * time.Second
	c.Mix.NixCollects = 0.3
}

// Snapshots takes and restores snapshots of a few VMs, while guests crash and leases expire.
func Snapshots(c *Config) {
	c.Servers = max(c.Servers, 3)
	c.Mix.Names = 6
	c.Mix.Clients = 4
	c.Mix.Think = time.Second
	c.Mix.Files = 2
	c.Mix.Snapshots = 0.8
	c.Mix.Small = false
	c.Mix.LateExit = 0.3
	c.Mix.Weights = map[string]int{"Crash": 3, "OneWay": 3, "Isolate": 2, "Freeze": 2}
	c.Mix.Every = 6 * time.Second
}

// Lagging makes servers fall behind while many clients send requests.
func Lagging(c *Config) {
	busy(c)
	c.Servers = max(c.Servers, 3)
	c.Mix.Every = time.Second
	c.Mix.Longest = 5 * time.Second
	c.Mix.Weights = map[string]int{"Clog": 5, "DiskSlow": 3, "DiskStall": 3, "OneWay": 3, "Pause": 2, "Capacity": 3}
}

// Migrations runs live migrations, with crashes either before the handover or from then on. In the
// second case streams don't break, so that enough migrations get that far.
func Migrations(c *Config) {
	c.useImageVMs()
	c.Hosts = max(c.Hosts, 2)
	c.Mix.Migrations = 0.6
	c.Mix.Snapshots = 0
	c.Mix.Think = time.Second

	r := chance.Stream(c.Seed, "moving")
	points := crashpoint.FromHandover
	c.Mix.StreamSlow = chance.Pick(r, 0, 0.2)
	c.Mix.StreamBreaks = 0
	c.Mix.StreamEnds = 0

	if r.IntN(3) == 0 {
		points = crashpoint.BeforeHandover
		c.Mix.StreamBreaks = chance.Pick(r, 0, 0.2)
		c.Mix.StreamEnds = chance.Pick(r, 0, 0.4)
	}
	c.enablePoints(r, 2, crashAlways, points...)

	c.Mix.Volumes = r.IntN(2) == 0
	if r.IntN(2) == 0 {
		c.Mix.Points[chance.Pick(r, crashpoint.BeforeHandover...)] = crashOnce
	}
}

// snapshotFailures takes and restores snapshots, with failures and daemon crashes.
func snapshotFailures(c *Config) {
	c.useImageVMs()
	c.Mix.Snapshots = 0.8
	c.Mix.SnapshotFails = 0.4
	c.Mix.Migrations = 0
	c.Mix.Think = time.Second

	r := chance.Stream(c.Seed, "saving")
	always := r.IntN(2) == 0
	points := chance.Pick(r, crashpoint.Action[vmm.Snapshot], crashpoint.SnapshotSaved, crashpoint.SnapshotSaved)
	c.enablePoints(r, 1, always, points.Names()...)

	if r.IntN(2) == 0 {
		c.Mix.Volumes = true
	}
}

// snapshotCrashes takes many snapshots, and crashes hosts that begin one.
func snapshotCrashes(c *Config) {
	c.useImageVMs()
	c.Servers = max(c.Servers, 3)
	c.Mix.Clients = 4
	c.Mix.Snapshots = 0.9
	c.Mix.SnapshotFails = 0.2
	c.Mix.Migrations = 0
	c.Mix.Think = time.Second

	r := chance.Stream(c.Seed, "backing up")
	c.enablePoints(r, 4, crashAlways, crashpoint.Action[vmm.Snapshot].Names()...)
}

// Intruders has intruders, traitors, and servers that come and go.
func Intruders(c *Config) {
	c.Servers = max(c.Servers, 3)
	c.Hosts = max(c.Hosts, 2)
	c.Mix.Intruders = true
	c.Mix.Weights = map[string]int{
		"Traitor": 4, "Evict": 1, "Replace": 2, "Join": 2, "Leave": 1,
		"Isolate": 2, "Crash": 1, "Readdress": 1, "WallJump": 2,
	}
}

// Trespassers has intruders and editors beside a deployed project, and explorers who create projects of their own.
func Trespassers(c *Config) {
	Deploys(c)
	c.Mix.Accounts = true
	c.Mix.Intruders = true
	c.Mix.Explorers = 2
	c.Mix.Think = time.Second
	c.Mix.Safety = min(c.Mix.Safety, 2*time.Minute)
}

// Relocating moves and clones servers, among crashes and partitions.
func Relocating(c *Config) {
	c.Servers = max(c.Servers, 3)
	c.Hosts = max(c.Hosts, 1)
	c.Mix.Every = 4 * time.Second
	c.Mix.Longest = 30 * time.Second
	c.Mix.Weights = map[string]int{
		"CloneServer": 10, "MoveServers": 2, "Readdress": 1, "Join": 1,
		"Crash": 2, "Isolate": 1, "OneWay": 1, "DiskStall": 1,
	}
}

// Voting promotes, demotes and replaces servers, among crashes and partitions.
func Voting(c *Config) {
	c.Servers = min(max(c.Servers, 3), 5)
	c.Hosts = max(c.Hosts, 1)
	c.Spares = 2
	c.Settings.ServerAbsenceMs = 10_000
	c.Mix.Every = 4 * time.Second
	c.Mix.Longest = 45 * time.Second
	c.Mix.Weights = map[string]int{
		"Substitute": 6, "Demoted": 3, "Promoted": 3, "Leave": 1, "Traitor": 1, "Reproposal": 4,
		"Crash": 2, "PowerLoss": 1, "Isolate": 2, "OneWay": 1, "DiskStall": 1,
	}
}

// Shares gives most image VMs a share, which not every host supports.
func Shares(c *Config) {
	c.useImageVMs()
	c.Servers = max(c.Servers, 3)
	c.Mix.Shares = 0.8
	c.Mix.ShareFails = 0.3
	c.Mix.Snapshots = 0
	c.Mix.Migrations = 0
}

// Templates restarts a few VMs often, mostly from templates. Daemons crash while they save one or
// extend leases.
func Templates(c *Config) {
	c.useImageVMs()
	c.Mix.Names = 8
	c.Mix.Clients = 4
	c.Mix.Think = time.Second
	c.Mix.TemplateLimit = 2
	c.Mix.Templates = 0.9
	c.Mix.TemplateFails = 0.3
	c.Mix.LateExit = 0.5
	c.Mix.Snapshots = 0
	c.Mix.Migrations = 0

	points := slices.Concat(crashpoint.TemplateSaved.Names(), crashpoint.Extend.Names())
	c.enablePoints(chance.Stream(c.Seed, "templates"), 2, crashAlways, points...)
	c.Mix.CrashGap = 15 * time.Second
}

// The values of Mix.Points.
const (
	crashOnce   = false // the point is disabled after one crash
	crashAlways = true
)

// enablePoints replaces the enabled crash points. Each of names is enabled with probability 1/oneIn.
func (c *Config) enablePoints(r *rand.Rand, oneIn int, always bool, names ...string) {
	c.Mix.Points = map[string]bool{}
	for _, name := range names {
		if r.IntN(oneIn) == 0 {
			c.Mix.Points[name] = always
		}
	}
}

// Exploring has clients use all of the API, and faults that leave them time to.
func Exploring(c *Config) {
	reduceFaults(c)
	QuickConvergence(c)
	c.Mix.Files = max(c.Mix.Files, 1)
	c.Servers = 3
	c.Hosts = min(c.Hosts, 2)
	c.Mix.Explorers = 6
	c.Mix.Clients = 2
	c.Mix.Think = 200 * time.Millisecond
	c.Mix.Safety = 40 * time.Second

	c.Mix.Weights["Crash"] = 1
	c.Mix.Weights["Settle"] = 1
	c.Mix.Weights["Relabel"] = 1
}

// Containers has clients pull and run container images, while hosts are lost and disks fill up.
func Containers(c *Config) {
	c.useImageVMs()
	c.Servers = 3
	c.Hosts = min(c.Hosts, 2)
	c.Mix.Containers = 3
	c.Mix.Clients = 1
	c.Mix.Files = 2
	c.Mix.Think = 500 * time.Millisecond
	c.Mix.Safety = 90 * time.Second

	c.Mix.Weights = map[string]int{
		"Crash": 2, "PowerLoss": 2, "Isolate": 2,
		"Settle": 6, "HostFull": 1, "GuestDiskFull": 2, "Confirmed": 1,
	}
	c.Mix.Every = 4 * time.Second
	c.Mix.Longest = time.Minute
	c.Mix.BuildFails = 0.1 // a host fails to fetch the image
}

// Pods has clients run pods, while their containers, agents, daemons and hosts fail. In a third of the seeds, disks have copies.
// In another third, a user deploys a project whose pods form and split.
func Pods(c *Config) {
	c.useImageVMs()
	c.Servers = 3
	c.Hosts = min(c.Hosts, 1)

	mix := c.Mix
	r := chance.Stream(c.Seed, "pods")
	mix.Pods = 2
	mix.Clients = 1
	mix.Names = 2
	mix.Copies = chance.Pick(r, 0, 0, 1)
	mix.BackupRestores = r.IntN(2) == 0
	mix.Think = time.Duration(1+r.IntN(4)) * time.Second
	mix.Safety = 90 * time.Second

	mix.ContainerFails = chance.Pick(r, 0.03, 0.1, 0.3)
	mix.BuildSlow = 0.2 // the old instance of an update runs meanwhile
	mix.Every = time.Duration(5+r.IntN(15)) * time.Second
	mix.Longest = 30 * time.Second
	mix.Weights = map[string]int{"Crash": 4, "PowerLoss": 3}
	for _, name := range []string{"Isolate", "Outage", "Pause", "Reboot", "Drained", "GuestCrash", "GuestIll", "GuestSick", "GuestDiskFull"} {
		mix.Weights[name] = r.IntN(3)
	}

	if mix.Copies == 0 && r.IntN(2) == 0 {
		mix.Pods = 1
		mix.Deployers = 1
		mix.Safety = 3 * time.Minute
		mix.Drill = chance.Pick(r, drill.Deploy, drill.Blackout)
	}

	// A backup has a failed job only if many fail, and if users leave them so for a while.
	if mix.BackupRestores && mix.ContainerFails >= 0.1 {
		mix.ContainerFails = 0.5
		mix.Think = 4 * time.Second
		mix.Safety = 3 * time.Minute
	}
}

// ScheduledBackups takes backups of VMs with volumes. A quarter of the seeds restore the cluster meanwhile.
func ScheduledBackups(c *Config) {
	mix := c.Mix
	mix.ScheduledBackups = true
	mix.Files = max(mix.Files, 1)
	mix.Explorers = max(mix.Explorers, 1)
	if chance.Stream(c.Seed, "restore among backups").IntN(4) == 0 {
		Resuming(c)
	}
}

// Deploys has two users deploy one project among faults. Some deploys are killed, and some lose their lock.
func Deploys(c *Config) {
	c.useImageVMs()
	c.Servers = 3
	c.Hosts = min(c.Hosts, 1)

	mix := c.Mix
	mix.Deployers = 2
	mix.Clients = 1
	mix.Think = 5 * time.Second
	mix.Safety = 4 * time.Minute
	mix.Small = false
	mix.Every = max(mix.Every, 15*time.Second)
	mix.Longest = min(mix.Longest, 30*time.Second)

	r := chance.Stream(c.Seed, "deploys")
	if r.IntN(4) == 0 {
		Resuming(c)
	}
	if r.IntN(3) > 0 {
		mix.Weights = map[string]int{
			"Crash": 2, "PowerLoss": 2, "Isolate": 1, "Reboot": 2,
			"GuestCrash": 1, "Drained": 1, "Clog": 1,
		}
	}
	if r.IntN(2) == 0 {
		mix.Drill = drill.Deploy
	}
}

// Dependencies is Deploys with frequent losses of machines, so that the VMs of the project often start together.
func Dependencies(c *Config) {
	Deploys(c)
	c.Mix.Every = 15 * time.Second
	c.Mix.Weights = map[string]int{"PowerLoss": 6, "Reboot": 3, "AllCrash": 1, "Outage": 1, "Isolate": 1, "Clog": 1, "GuestSick": 1}
	c.Mix.Drill = drill.Blackout
}

// Copies has clients run VMs with copies of their disks, while hosts, streams and disks fail.
func Copies(c *Config) {
	c.useImageVMs()
	mix := c.Mix
	r := chance.Stream(c.Seed, "copies")
	c.Servers = chance.Pick(r, 1, 3, 3, 3)
	c.Hosts = 1 + r.IntN(2)
	c.Spares = 1

	mix.Copies = 2
	mix.Clients = 1
	mix.Containers = chance.Pick(r, 0, 0, 0, 1)
	mix.Think = time.Duration(1+r.IntN(3)) * time.Second
	mix.Safety = 2 * time.Minute

	mix.CopyStreams = chance.Pick(r, 0, 0.003, 0.02)
	mix.CopyFails = chance.Pick(r, 0, 0.003, 0.02, 0.04)
	mix.Every = time.Duration(3+r.IntN(10)) * time.Second
	mix.Longest = chance.Pick(r, 5*time.Second, time.Minute)
	mix.Weights = map[string]int{"PowerLoss": 6, "Crash": 2, "Isolate": 2}
	optionalFaults := []string{
		"Partial", "OneWay", "Clog", "Pause", "Freeze", "ShimKill", "GuestCrash", "Suspend", "Reboot", "HostFull", "Settle",
		"Join", "Leave", "Replace", "Evict", "Confirmed", "Drained", "HostHung", "GuestDiskFull", "Outage", "Unanswered", "Restart",
	}
	for _, name := range optionalFaults {
		mix.Weights[name] = r.IntN(3)
	}

	c.Settings.CopyAbsenceMs = chance.Pick[uint32](r, 10_000, 60_000)
	c.Settings.CatchUpMib = chance.Pick[uint32](r, 1, 100)
	c.Settings.DefaultCopies = chance.Pick[uint32](r, 1, 1, 1, 2)

	if r.IntN(4) == 0 {
		mix.Disaster = 1 + r.Uint64N(1000)
	}
	mix.Drill = chance.Pick(r, mix.Drill, "failover", drill.Recovery)
}

// Disks is like Copies, with disks that shrink, go back in time, rot, have bad blocks and are slow, and with hosts that
// are cloned. Users verify and repair their volumes.
func Disks(c *Config) {
	Copies(c)
	mix := c.Mix
	r := chance.Stream(c.Seed, "misbehaving disks")

	mix.HasColdSectors = true
	mix.Maintenance = chance.Pick(r, 0, 0.1, 0.3)
	mix.Think = time.Duration(1+r.IntN(8)) * time.Second // a copy ages only in a replication session that lasts
	mix.Every = time.Duration(2+r.IntN(5)) * time.Second
	mix.Drill = chance.Pick(r, drill.Rot, drill.BadBlock, drill.Laggard, "failover")

	if r.IntN(2) == 0 { // otherwise few files last
		mix.CopyFails = 0
	}
	if r.IntN(2) == 0 {
		mix.VerifiesOften = true
		c.Settings.VerifyIntervalMs = chance.Pick[uint32](r, 10_000, 40_000)
	}

	// Only machines without a vote are cloned.
	if c.Servers == 1 {
		c.Hosts = 3
	}
	for _, name := range []string{"CopyShrinks", "CopyGoesBack", "CopyRots", "BadBlock", "CopySlow", "CopyHostile", "Clone"} {
		mix.Weights[name] = chance.Pick(r, 0, 3, 10)
	}
}

// Suspending lets the default lease end often, by outages that mostly end before a failover, and in any state of the VMs.
// The workload stays as it is.
func Suspending(c *Config) {
	mix := c.Mix
	r := chance.Stream(c.Seed, "suspending")
	c.Servers = chance.Pick(r, 1, 3, 3, 3)
	c.Hosts = 1 + r.IntN(2)
	setLease(c.Settings, record.DefaultLeaseMs)
	c.setDefaults()

	mix.WithoutFreezer = chance.Pick(r, 0, 0, 3)
	mix.ShimStalls = chance.Pick(r, 0, 0.05, 0.2)
	mix.FreezerFails = chance.Pick(r, 0, 0.1)
	mix.SlowKill = chance.Pick(r, 0, 0.3)

	mix.Every = time.Duration(4+r.IntN(12)) * time.Second
	mix.Longest = chance.Pick(r, 8*time.Second, 15*time.Second, 50*time.Second)
	mix.Weights = map[string]int{"Outage": 3, "Isolate": 3, "AllCrash": 2, "Crash": 2, "Unanswered": 2, "Restart": 2, "Pause": 2}
	for _, name := range []string{"Clog", "Freeze", "ShimPause", "ShimKill", "PowerLoss", "Reboot", "Settle", "Drained", "Suspend"} {
		mix.Weights[name] = r.IntN(2)
	}
	mix.Weights["FreezerBroken"] = chance.Pick(chance.Stream(c.Seed, "broken freezers"), 0, 4)

	if r.IntN(2) == 0 {
		var points []string
		for _, kind := range []shim.OutputKind{shim.Freeze, shim.Thaw, shim.Announce} {
			points = append(points, crashpoint.Shim[kind].Names()...)
		}
		c.enablePoints(r, 2, crashOnce, points...)
	}
	mix.Drill = chance.Pick(r, "outage", "outage", "restart", "failover")
}

// shimCrashes crashes a shim once at each crash point.
func shimCrashes(c *Config) {
	var names []string
	for _, k := range slices.Sorted(maps.Keys(crashpoint.Shim)) {
		names = append(names, crashpoint.Shim[k].Names()...)
	}
	c.enablePoints(chance.Stream(c.Seed, "shims"), 1, crashOnce, names...)
}

// actionCrashes crashes a daemon once at each point around the actions for a VM.
func actionCrashes(c *Config) {
	names := crashpoint.Dispatch.Names()
	for _, verb := range []vmm.Verb{vmm.Build, vmm.Start, vmm.Remove, vmm.Rebind} {
		names = append(names, crashpoint.Action[verb].Names()...)
	}
	c.enablePoints(chance.Stream(c.Seed, "orders"), 1, crashOnce, names...)
	c.Mix.CrashGap = time.Second
}

// clones copies hosts to spare machines.
func clones(c *Config) {
	c.Hosts = max(c.Hosts, 1)
	c.Spares = 2
	c.Mix.Weights["Clone"] = 30
}

// orphans kills shims on hosts where process VMs can survive them.
func orphans(c *Config) {
	QuickConvergence(c)
	reduceFaults(c)
	c.Mix.Uncontained = true
	c.Mix.Orphan = 1
	c.Mix.Weights = map[string]int{"ShimKill": 4, "Crash": 1}
	c.Mix.Every = 3 * time.Second
}

// Ballooning changes the memory and the leases of running VMs.
func Ballooning(c *Config) {
	c.useImageVMs()
	c.Mix.Names = 2
	c.Mix.Updates = 0.6
	c.Mix.Snapshots = 0
	c.Mix.Migrations = 0.1
	c.Mix.Greedy = 0.1

	points := slices.Concat(crashpoint.Action[vmm.Balloon].Names(), crashpoint.Action[vmm.Rebind].Names())
	c.enablePoints(chance.Stream(c.Seed, "ballooning"), 1, crashAlways, points...)
}

// Overcommitted fills small hosts with VMs that grow beyond their reservations, while other hosts are lost.
func Overcommitted(c *Config) {
	c.useImageVMs()
	c.Servers = 3
	c.Hosts = min(c.Hosts, 1)

	mix := c.Mix
	mix.Small = true
	mix.Names = 20
	mix.Reservations = 0.85
	mix.Think = time.Second
	mix.Updates = 0.15
	mix.Safety = 90 * time.Second

	mix.Every = time.Second
	mix.Longest = 20 * time.Second
	mix.Weights = map[string]int{"GuestsGrow": 40, "PowerLoss": 1, "Crash": 1, "Isolate": 1, "Drained": 1}
}

// useImageVMs sets up a few image VMs that start reliably, as the base of a bias.
func (c *Config) useImageVMs() {
	QuickConvergence(c)
	reduceFaults(c)

	c.Mix.Files = 1
	c.Mix.Names = 6
	c.Mix.Small = false
	c.Mix.Shares = 0
	c.Mix.Templates = 0

	c.Mix.BuildFails = 0
	c.Mix.ForkFails = 0
	c.Mix.EarlyExit = 0
	c.Mix.LateExit = 0
	c.Mix.BootHangs = 0
}
