package mutants

import (
	"github.com/blixard/blixard/sim"
)

func onWAL(c *sim.Config)        { *c = sim.WALProfile(c.Seed) }
func onStorage(c *sim.Config)    { *c = sim.StorageProfile(c.Seed) }
func onRepository(c *sim.Config) { *c = sim.RepositoryProfile(c.Seed) }
func onBlockFiles(c *sim.Config) { *c = sim.BlockFilesProfile(c.Seed) }
