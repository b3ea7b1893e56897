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

// crowding returns the number of replicas on a host, and then the number in its zone.
func (n *Need) crowding(h *Host) (counts [2]int) {
	for _, r := range n.Replicas {
		if r.Host == h.ID {
			counts[0]++
		}
		if r.Zone != "" && r.Zone == h.Labels[ZoneLabel] {
			counts[1]++
		}
	}
	return counts
}

// Assume moves replicas of the need to the places that are planned for them.
func (n *Need) Assume(planned []Replica) {
	for _, p := range planned {
		n.Replicas = append(slices.DeleteFunc(slices.Clone(n.Replicas), func(r Replica) bool { return r.UID == p.UID }), p)
	}
}
