package sim

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/blixard/blixard/sim/fault"
	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/sim/world"
)

// A profile is a kind of world.
type profile struct {
	name string
	// share is the number of its seeds in each round of a soak. With 0, it runs only on request.
	share int
	draw  func(seed uint64) Config
}

// profiles gives each subject its share of a soak. A bug that lost synced writes survived 400 seeds of "swarm", and only
// four of "copies".
var profiles = []profile{
	{"swarm", 7, Swarm},
	{"base", 1, baseProfile},
	{"calm", 0, calmProfile},
	{"large", 0, largeProfile},
	{"overload", 1, overloadProfile},

	{"consensus", 2, aboutServers(consensus)},
	{"voting", 2, aboutServers(votes)},
	{"relocating", 2, aboutServers(Relocating)},
	{"leases", 2, aboutServers(leaseChanges)},
	{"fences", 2, aboutServers(fences)},
	{"outlasting", 1, aboutServers(outlasting)},
	{"suspending", 1, aboutServers(Suspending)},
	{"intruded", 2, aboutServers(intrusions)},
	{"upgrades", 2, aboutServers(rollingUpgrades)},
	{"deciding", 2, faultyBuilds},

	{"shims", 3, aboutHosts(failingShims)},
	{"adoptions", 2, aboutHosts(adoptions)},
	{"restarts", 2, aboutHosts(restarts)},
	{"templates", 1, aboutHosts(templates)},
	{"nixos", 2, aboutHosts(nixosSystems)},
	{"switches", 2, aboutHosts(switches)},
	{"migrating", 3, aboutHosts(migrationsAmongFaults)},
	{"drains", 2, aboutHosts(drains)},
	{"memory", 1, aboutHosts(memoryClaims)},
	{"containers", 1, aboutHosts(slowContainers)},
	{"pods", 2, aboutHosts(Pods)},
	{"deploys", 3, aboutHosts(Deploys)},
	{"dependencies", 1, aboutHosts(Dependencies)},
	{"exploring", 1, aboutHosts(Exploring)},

	{"networks", 2, aboutHosts(networks)},
	{"domains", 1, aboutHosts(Domains)},
	{"secrets", 1, aboutHosts(secrets)},

	{"volumes", 1, aboutHosts(volumes)},
	{"snapshots", 2, aboutHosts(snapshots)},
	{"copies", 4, aboutHosts(copiesAndStalls)},
	{"disks", 2, aboutHosts(Disks)},
	{"imports", 1, aboutHosts(Imports)},
	{"backups", 2, aboutHosts(ScheduledBackups)},
	{"returning", 1, aboutHosts(returning)},
	{"resuming", 2, aboutHosts(restoredCluster)},

	// The trials without a cluster get a fifth of the time.
	{"wal", 1, WALProfile},
	{"blockfiles", 1, BlockFilesProfile},
	{"storage", 8, StorageProfile},
	{"repository", 6, RepositoryProfile},
	{"replication", 2, replicationProfile},
}

// IsGeneral reports whether a profile has all kinds of faults, and no subject.
func IsGeneral(profile string) bool { return profile == "swarm" || profile == "base" }

// ProfileNames returns the names of all profiles.
func ProfileNames() (names []string) {
	for _, p := range profiles {
		names = append(names, p.name)
	}
	return names
}

// DefaultProfile returns the name of the profile that a seed has in a soak.
//
// Consecutive seeds form rounds, and each round has the exact shares. Each round has its own order, because other
// choices depend on the remainder of a seed. If "resuming" had only even seeds, half of its restores would never occur.
func DefaultProfile(seed uint64) string {
	var round []string
	for _, p := range profiles {
		round = append(round, slices.Repeat([]string{p.name}, p.share)...)
	}
	length := uint64(len(round))

	order := chance.Stream(seed/length, "profiles").Perm(len(round))
	return round[order[seed%length]]
}

// Profile returns the Config of a seed. An empty name stands for [DefaultProfile]. The name may be followed by the only
// faults to enable: base:Isolate,Drop.
func Profile(name string, seed uint64) (Config, error) {
	name = cmp.Or(name, DefaultProfile(seed))
	kind, only, isRestricted := strings.Cut(name, ":")
	index := slices.Index(ProfileNames(), kind)
	if index < 0 {
		return Config{}, fmt.Errorf("the profile %q does not exist; use one of %s", kind, strings.Join(ProfileNames(), ", "))
	}

	c := profiles[index].draw(seed)
	c.Profile = name
	if !isRestricted {
		return c, nil
	}

	names := strings.Split(only, ",")
	for _, name := range names {
		if !slices.Contains(fault.Names, name) && !slices.Contains(world.FailpointNames, name) {
			return Config{}, fmt.Errorf("the fault %q does not exist", name)
		}
	}

	c.Mix.restrictTo(names)
	return c, nil
}
