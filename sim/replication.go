package sim

import (
	"time"

	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/blocks"
)

// replicationProfile has no cluster, and runs the protocol between the copies of one volume while leases fail.
func replicationProfile(seed uint64) Config {
	c := Config{Seed: seed, Servers: 1, Mix: &Mix{ReplicaTrials: 100}}
	c.setDefaults()
	return c
}

// runReplicaTrials runs each trial as one event. The machines of the world stay off.
func (s *Simulation) runReplicaTrials(trials int) {
	s.Phase = world.Safety
	seeds := chance.Stream(s.config.Seed, "replication")

	for range trials {
		s.RunLater(0, func() {
			seed := seeds.Uint64()
			summary, err := blocks.RunModel(seed)
			s.TraceText(nil, summary)
			if err != nil {
				s.FailRun("in-sync copies keep all acknowledged writes", "a trial of vmm/storage/replica fails %v\n\n"+
					"The trial has its own faults and clock, which the lists below lack. Its check is in sim/world/blocks/model.go, and it runs alone with\n"+
					"go test ./sim/world/blocks -run TestInSyncCopies -first=%d -seeds=1", err, seed)
			}
		})
		s.RunFor(time.Millisecond)
	}
}
