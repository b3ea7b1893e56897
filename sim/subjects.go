package sim

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/sim/drill"
	"github.com/blixard/blixard/sim/fault"
	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/sim/world/crashpoint"
	"github.com/blixard/blixard/vmm"
)

// A small world about one subject finds more in a second than a large one about all. But some bugs lie between two
// subjects, so a few seeds of each profile keep the bias and the other clients of a swarm.

// aboutServers returns the profile for a subject that chooses its number of servers.
func aboutServers(subject func(*Config)) func(seed uint64) Config {
	return func(seed uint64) Config {
		r := chance.Stream(seed, "subject")
		c := plainWorld(seed)
		if r.IntN(6) == 0 {
			c = Swarm(seed)
		}

		c.Mix.Meddlers = chance.Pick(r, 0, 1, 1)
		c.Mix.Ambush = chance.Pick(r, 0, 0.1, 0.3)
		subject(&c)

		// One fault that the subject has not thought of.
		c.Mix.Weights[chance.Pick(r, fault.Names...)] += 2

		// Any subject has retries and round trips, so a quarter of its seeds have a kind of fault that lasts.
		if r.IntN(4) == 0 {
			c.Mix.Weights[chance.Pick(r, "Broken", "Broken", "BadLink", "BadLink", "FreezerBroken")] += 2
		}
		return c
	}
}

// aboutHosts returns the profile for a subject that needs no election. Most of its seeds have one server, because each
// further one repeats the work for each entry.
func aboutHosts(subject func(*Config)) func(seed uint64) Config {
	return func(seed uint64) Config {
		c := aboutServers(subject)(seed)
		if chance.Stream(seed, "one server").IntN(4) > 0 {
			machines := min(max(c.Servers+c.Hosts, 3), 4)
			c.Servers = 1
			c.Hosts = machines - 1
		}
		return c
	}
}

// plainWorld is a small, short swarm without a bias, a restore, or clients for special features.
func plainWorld(seed uint64) Config {
	c := drawWorld(seed)
	c.Servers = min(c.Servers, 3)
	c.Hosts = min(c.Hosts, 1)
	QuickConvergence(&c)

	mix := c.Mix
	mix.Safety = time.Minute
	mix.Disaster = 0
	mix.Explorers = 0
	mix.Sessions = false
	mix.BackupRestores = false
	mix.Intruders = false

	drawHabits(&c)
	mix.ScheduledBackups = false
	return c
}

// consensus has many requests about two VMs, while servers lag, lose their lead, and get old messages.
func consensus(c *Config) {
	r := chance.Stream(c.Seed, "consensus")
	c.Servers = chance.Pick(r, 2, 3, 3, 3, 4, 5)
	c.Hosts = 0
	c.KeepEntries = chance.Pick[uint64](r, 5, 20, 500)

	mix := c.Mix
	mix.Files = 0
	mix.Names = 2
	mix.Clients = 8
	mix.Think = 50 * time.Millisecond
	mix.Safety = 25 * time.Second

	mix.Duplicate = chance.Pick(r, 0, 0.1, 0.3)
	mix.Late = chance.Pick(r, 0, 0.05, 0.2)
	mix.Lateness = chance.Pick(r, 100*time.Millisecond, time.Second, 5*time.Second)
	mix.Every = 2 * time.Second
	mix.Longest = 5 * time.Second
	mix.Weights = map[string]int{"Isolate": 2, "OneWay": 2, "Clog": 2, "ReusedID": 3, "SlowCommit": 2}
	for _, name := range []string{"Crash", "PowerLoss", "Pause", "Split", "Bridge", "DiskSlow", "SyncsSlow", "DiskStall", "DiskError", "Echo", "Reproposal"} {
		mix.Weights[name] = r.IntN(3)
	}

	c.addSingleCrashes(crashpoint.Durable)
	mix.CrashGap = cmp.Or(mix.CrashGap, 20*time.Second)
}

// addSingleCrashes enables both crashes of a point once, unless they are enabled already.
func (c *Config) addSingleCrashes(point crashpoint.Point) {
	points := map[string]bool{point.Before: crashOnce, point.After: crashOnce}
	maps.Copy(points, c.Mix.Points)
	c.Mix.Points = points
}

// votes is Voting with slow changes. A quarter of the seeds begin with too few servers for a safe quorum.
func votes(c *Config) {
	Voting(c)
	c.Mix.Weights["SlowCommit"] = 3
	c.Mix.Weights["Comeback"] = 2

	if r := chance.Stream(c.Seed, "few voters"); r.IntN(4) == 0 {
		c.Servers = 1 + r.IntN(2)
		c.Mix.Weights["Join"] = 6
		c.Mix.Weights["Leave"] = 3
	}
}

// intrusions has traitors and intruders, in half of the seeds beside projects.
func intrusions(c *Config) {
	if chance.Stream(c.Seed, "trespassers").IntN(2) == 0 {
		Intruders(c)
		return
	}

	Trespassers(c)
	c.Servers = 1
	c.Hosts = 2
}

// useTenants replaces the ordinary clients by tenants with these claims, whose hosts are lost now and then.
func (c *Config) useTenants(claims ...string) {
	c.useImageVMs()
	c.Servers = 3
	c.Hosts = min(c.Hosts, 1)

	mix := c.Mix
	mix.Clients = 0
	mix.Names = 1
	mix.Tenants = 2
	mix.Claims = claims
	mix.Think = chance.Pick(chance.Stream(c.Seed, "tenants"), 500*time.Millisecond, time.Second, 2*time.Second)
	mix.Safety = 90 * time.Second

	mix.Every = 10 * time.Second
	mix.Longest = 20 * time.Second
	mix.Weights = map[string]int{"PowerLoss": 2, "Crash": 2, "Isolate": 2, "Pause": 2, "GuestCrash": 2, "Drained": 1, "Reboot": 1}
}

// leaseChanges makes leases longer and shorter, by specs, settings and planned restarts, and cuts hosts off meanwhile.
func leaseChanges(c *Config) {
	c.useTenants("lease")
	r := chance.Stream(c.Seed, "lease changes")
	c.Servers = chance.Pick(r, 1, 2, 2, 3, 3, 4)
	c.Hosts = max(3-c.Servers, r.IntN(2))
	setLease(c.Settings, record.DefaultLeaseMs)
	c.setDefaults()

	mix := c.Mix
	mix.Tenants = 1
	mix.Ambush = 0.3
	mix.Every = 6 * time.Second
	mix.Weights = map[string]int{"Restart": 4, "Isolate": 3, "Settle": 2 * r.IntN(2), "Crash": 1, "Outage": 1, "ShimPause": 1, "Reboot": 1}
	mix.Drill = chance.Pick(r, "restart", "restart", "planned", "outage", "failover", "election", "settings")
	c.addSingleCrashes(crashpoint.Action[vmm.Rebind])
}

// fences has hosts that return just when they are given up, that only send, or that exist twice.
func fences(c *Config) {
	leaseChanges(c)
	r := chance.Stream(c.Seed, "fences")
	c.Servers = chance.Pick(r, 1, 1, 3)
	c.Hosts = 2
	c.Spares = 1

	mix := c.Mix
	mix.Meddlers = 1
	mix.Longest = chance.Pick(r, 15*time.Second, time.Minute)
	mix.Weights = map[string]int{"Comeback": 5, "PowerLoss": 1}
	for _, name := range []string{"SlowCommit", "Unanswered", "Clone", "Confirmed", "Echo", "Clog", "Readdress", "Evict", "BrokenShutdown", "DatabaseLost"} {
		mix.Weights[name] = r.IntN(3)
	}
	mix.Weights[chance.Pick(r, "Namesake", "Corrupt")] = 3
}

// outlasting has guests with the long lease that outlast the fence of their host. Meanwhile users change their leases, and
// the host returns or is cloned. Faults are rare and no VM has its own lease, because either would postpone most fences.
func outlasting(c *Config) {
	c.useTenants("host-loss")
	c.Servers = 1
	c.Hosts = 2
	c.Spares = 1
	setLease(c.Settings, record.DefaultLeaseMs)
	c.Settings.LongLeaseMs = 60_000
	c.setDefaults()

	mix := c.Mix
	mix.TenantVMs = 10
	mix.Impatience = 0.3
	mix.Safety = 2 * time.Minute
	mix.Every = 15 * time.Second
	mix.Longest = 30 * time.Second
	mix.Weights = map[string]int{"Isolate": 8, "Comeback": 4, "Clone": 6}
}

// rollingUpgrades raises the version of the cluster early, so that some machines return with a binary that is too old.
func rollingUpgrades(c *Config) {
	c.useTenants("lease", "volume")
	c.Servers = chance.Pick(chance.Stream(c.Seed, "upgrades"), 1, 1, 3)
	c.Hosts = 1
	c.Spares = 0

	mix := c.Mix
	mix.Tenants = 1
	mix.Every = 6 * time.Second
	mix.Longest = 5 * time.Second
	mix.Weights = map[string]int{"Rolling": 4, "Upgrade": 3, "Crash": 1}
}

// faultyBuilds gives each server its own scheduler and decisions that panic, while hosts and leaders are lost. Users have
// no other subjects, because the programs that act for them stop at an internal error.
func faultyBuilds(seed uint64) Config {
	r := chance.Stream(seed, "deciding")
	c := plainWorld(seed)
	chance.Pick(r, fences, drains, Copies, bareGrants)(&c)
	c.Servers = chance.Pick(r, 1, 3, 3)
	c.Hosts = 4 - c.Servers

	mix := c.Mix
	mix.Drill = drill.Correction
	mix.Quorum = 0 // only the full healing brings the repaired build
	mix.DecisionPanics = chance.Pick(r, 0.002, 0.01, 0.05)
	mix.Weights["Crash"] += 3
	mix.Weights["PowerLoss"] += 3
	return c
}

// bareGrants cuts off hosts whose Grants have long had only leases. Faults are rare and leases are short, because a
// fence needs another host that has responded for a while.
func bareGrants(c *Config) {
	c.useTenants("policy")
	setLease(c.Settings, record.DefaultLeaseMs)
	c.setDefaults()

	mix := c.Mix
	mix.GrantPanics = 0.02 // VMs start only between the panics
	mix.Safety = 3 * time.Minute
	mix.Think = 2 * time.Second
	mix.Every = 20 * time.Second
	mix.Longest = 30 * time.Second
	mix.Weights = map[string]int{"Isolate": 10}
}

// failingShims crashes a shim once at each of its crash points, while short outages freeze and thaw the guests.
func failingShims(c *Config) {
	c.useTenants("health")
	setLease(c.Settings, record.DefaultLeaseMs)
	c.setDefaults()
	shimCrashes(c)

	mix := c.Mix
	mix.WithoutFreezer = 0
	mix.Safety = 2 * time.Minute
	mix.Every = 12 * time.Second
	mix.Longest = 20 * time.Second
	mix.Weights = map[string]int{"Outage": 3, "AllCrash": 8, "ShimPause": 1}
	mix.Weights["FreezerBroken"] = chance.Pick(chance.Stream(c.Seed, "broken freezers"), 0, 4)

	// Only a process VM can survive its shim, and only the ordinary clients have those. The other faults stay as frequent.
	if mix.Uncontained {
		mix.Clients = 2
		mix.Names = 16
		mix.Orphan = 1
		mix.Every = 4 * time.Second
		mix.Weights["ShimKill"] = 24
	}
}

// adoptions has hosts that lose the records and run directories of their VMs, among moves or changes of leases.
func adoptions(c *Config) {
	r := chance.Stream(c.Seed, "adoptions")
	chance.Pick(r, migrationsAmongFaults, migrationsAmongFaults, leaseChanges)(c)

	mix := c.Mix
	mix.Weights["Crash"] += 4
	mix.Drill = "" // a restart of a daemon may end a guest
	mix.RecordFails = chance.Pick(r, 0.03, 0.15)
	mix.RecordLost = chance.Pick(r, 0, 0.1, 0.3)
	mix.RunDirLost = chance.Pick(r, 0, 0.2, 0.5)
}

// restarts has guests that crash and reboot under each policy, while their daemons restart too.
func restarts(c *Config) {
	c.useTenants("policy", "policy", "health")

	mix := c.Mix
	mix.Think = 4 * time.Second // a change of a VM resets its count of restarts
	mix.EarlyExit = 0.3
	mix.Every = time.Second
	mix.Longest = 3 * time.Second
	mix.Weights = map[string]int{"GuestCrash": 10, "GuestReboot": 6, "GuestSick": 2, "GuestIll": 1, "Crash": 2, "Restart": 1}
}

// templates is Templates with both crashes at the saving of a template, which the bias enables only in some seeds.
func templates(c *Config) {
	Templates(c)
	c.addSingleCrashes(crashpoint.TemplateSaved)
}

// nixosSystems has NixOS VMs that are updated, rolled back and restored, while builds fail and Nix collects garbage.
func nixosSystems(c *Config) {
	c.useTenants("system", "system", "system", "secret", "snapshot")

	mix := c.Mix
	mix.BackupRestores = true
	mix.BuildFails = 0.1
	mix.BuildSlow = 0.2
	mix.NixCollects = 0.3
	mix.Every = 5 * time.Second
	mix.Weights["NixCollect"] = 10
	mix.Weights["NixWipe"] = 2
	mix.Weights["GuestBootChange"] = 4
}

// switches has the faults of nixosSystems, and guests that activate one system after another.
func switches(c *Config) {
	nixosSystems(c)

	mix := c.Mix
	mix.Tenants = 0
	mix.Switchers = 1
	mix.Think = 2 * time.Second
	mix.Safety = 240 * time.Second
	mix.Weights["PowerLoss"] = 4
	c.addSingleCrashes(crashpoint.Action[vmm.Switch])
}

// Imports has flakes whose shares become disks, while builds and copies fail, and their hosts crash or are lost.
func Imports(c *Config) {
	c.useTenants("system")

	mix := c.Mix
	mix.Tenants = 0
	mix.Importers = 1
	mix.BackupRestores = true
	mix.Think = chance.Pick(chance.Stream(c.Seed, "importers"), time.Second, 3*time.Second)
	mix.Safety = 180 * time.Second
	mix.BuildFails = 0.1
	mix.Weights["Clog"] = 2
	mix.Weights["OldServiceStarts"] = 6
	mix.Weights["Unblock"] = 10
}

// slowContainers is Containers with slower users and fewer faults. Otherwise few VMs would run when a new kernel arrives.
func slowContainers(c *Config) {
	Containers(c)
	c.Mix.Think = 2 * time.Second
	c.Mix.Every = 15 * time.Second
	c.Mix.Safety = 5 * time.Minute
}

// networks has services whose ports and addresses change their owners, while routers miss updates.
func networks(c *Config) {
	c.useTenants("service", "port", "port", "network", "health")
	c.Mix.Every = 5 * time.Second
	for _, name := range []string{"Clog", "GuestSick", "RouterCrash", "BlockTunnel", "BlockPorts", "ClaimAddress", "Readdress"} {
		c.Mix.Weights[name] = 1
	}
}

// Domains has VMs and services that compete for domains, and are updated and moved while hosts are lost.
func Domains(c *Config) {
	c.useTenants("service", "domain", "domain", "health")
	c.Mix.Weights["GuestSick"] = 4
}

// secrets has secrets that are replaced and deleted while VMs take them, give them up, and move.
func secrets(c *Config) {
	c.useTenants("secret")
	c.Mix.Weights["Traitor"] = 2
	c.Mix.Weights["Evict"] = 1
}

// volumes has named volumes that pass between writers and readers. In half of the seeds, users are faster than the reports of hosts.
func volumes(c *Config) {
	c.useTenants("volume")
	c.Mix.Weights["HostFull"] = 1
	c.Mix.Weights["Replace"] = 1
	c.addSingleCrashes(crashpoint.Storage)

	if chance.Stream(c.Seed, "impatience").IntN(2) == 0 {
		c.Mix.Impatience = 0.5
		c.Mix.Think = 500 * time.Millisecond
		c.Mix.Every = 5 * time.Second
		c.Mix.Weights["Lag"] = 12
	}
}

// snapshots has VMs that are saved, reverted and cloned, while their volumes change hands.
func snapshots(c *Config) {
	c.useTenants("snapshot", "snapshot", "snapshot", "volume", "policy")
	c.Mix.Meddlers = 1
	c.Mix.Think = 500 * time.Millisecond
	c.addSingleCrashes(crashpoint.SnapshotSaved)
}

// drains empties and reboots the hosts of replicas, some of which are unhealthy or can't move.
func drains(c *Config) {
	c.useTenants("service", "service", "health", "volume", "policy")

	mix := c.Mix
	mix.Tenants = 1
	mix.Clients = 1
	mix.Every = 4 * time.Second
	mix.Weights = map[string]int{"Drained": 8, "Cordoned": 3, "Reboot": 3, "BrokenShutdown": 1, "Haste": 1, "GuestSick": 3, "GuestCrash": 3, "PowerLoss": 1}
	mix.Drill = chance.Pick(chance.Stream(c.Seed, "drains"), "drain", "planned")
}

// memoryClaims is Overcommitted with a tenant who resizes and moves VMs.
func memoryClaims(c *Config) {
	Overcommitted(c)
	c.Mix.Clients = 2
	c.Mix.Names = 10
	c.Mix.Tenants = 1
	c.Mix.Claims = []string{"memory"}
	c.Mix.MixedFeatures = c.Seed%2 == 0
	c.addSingleCrashes(crashpoint.Action[vmm.Balloon])
}

// migrationsAmongFaults has constant live migrations. Two of three seeds add crashes and partitions.
func migrationsAmongFaults(c *Config) {
	Migrations(c)
	mix := c.Mix
	mix.Disaster = 0
	mix.VolumeFull = 0.05
	mix.Reservations = 0.3

	r := chance.Stream(c.Seed, "roaming")
	if r.IntN(2) == 0 { // fewer crash points, so that more migrations get far
		for _, name := range slices.Concat(crashpoint.BeforeHandover, crashpoint.FromHandover) {
			if r.IntN(2) == 0 {
				delete(mix.Points, name)
			}
		}
	}
	c.addSingleCrashes(crashpoint.HandOver)
	c.addSingleCrashes(crashpoint.Action[vmm.TakeOver])
	if r.IntN(2) == 0 { // so that the states of a move last
		mix.Drop = 0.1
		mix.Late = 0.1
		mix.Lateness = 4 * time.Second
	}
	if r.IntN(3) > 0 {
		mix.Weights = map[string]int{"Crash": 3, "PowerLoss": 1, "Isolate": 2, "OneWay": 2, "Freeze": 1, "Clog": 1}
		mix.Every = time.Duration(3+r.IntN(8)) * time.Second
		mix.Longest = 15 * time.Second
	}
}

// copiesAndStalls is Copies. In a quarter of the seeds, most faults are disks that hang or are full, and users are slow.
// Otherwise a stall seldom lasts until a mirror has tested its disk.
func copiesAndStalls(c *Config) {
	Copies(c)
	if chance.Stream(c.Seed, "stalls").IntN(4) > 0 {
		return
	}

	mix := c.Mix
	mix.Think = 4 * time.Second
	mix.Every = 8 * time.Second
	mix.Longest = 30 * time.Second
	mix.Weights = map[string]int{"GuestDiskFull": 10, "HostHung": 3, "PowerLoss": 1, "Crash": 1}
}

// returning has containers, pods or VMs with copies return from backups all the time.
func returning(c *Config) {
	chance.Pick(chance.Stream(c.Seed, "returning"), Containers, Pods, Copies)(c)
	c.Mix.BackupRestores = true
	c.Mix.Think = max(c.Mix.Think, 4*time.Second) // faster users would start most VMs again before their restores
}

// restoredCluster loses all servers in the middle of the work on data.
func restoredCluster(c *Config) {
	chance.Pick(chance.Stream(c.Seed, "restored"), QuickConvergence, Copies, Containers, Migrations, volumes)(c)
	Resuming(c)
}
