package schedule

import "slices"

// ZoneLabel is the label of hosts that can fail together.
const ZoneLabel = "zone"

// Replica is the place of another VM of the same service.
type Replica struct {
	UID  string
	Host uint64
	Zone string
}

// spreadHosts limits how many suitable hosts without a replica Choose compares by their zones.
const spreadHosts = 64

// crowding counts replicas by their hosts and zones.
type crowding struct {
	onHost map[uint64]int
	inZone map[string]int
}

func crowdingOf(replicas []Replica) (c crowding) {
	if len(replicas) > 0 {
		c = crowding{onHost: map[uint64]int{}, inZone: map[string]int{}}
	}
	for _, r := range replicas {
		c.onHost[r.Host]++
		if r.Zone != "" {
			c.inZone[r.Zone]++
		}
	}
	return c
}

// at returns the number of replicas on a host, and then the number in its zone.
func (c crowding) at(h *Host) [2]int { return [2]int{c.onHost[h.ID], c.inZone[h.Labels[ZoneLabel]]} }

// Assume moves replicas of the need to the places that are planned for them.
func (n *Requirements) Assume(planned []Replica) {
	for _, p := range planned {
		others := slices.DeleteFunc(slices.Clone(n.Replicas), func(r Replica) bool { return r.UID == p.UID })
		n.Replicas = append(others, p)
	}
}
