package rpctest

import (
	"context"
	"maps"
	"sync"

	hostv1 "github.com/blixard/blixard/proto/blixard/host/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// Conditions is a fake of hostapi.Conditions. Like a hostile host, it also reports volumes that were not requested.
type Conditions struct {
	mu      sync.Mutex
	volumes map[string]*blixardv1.VolumeContent
}

// Set gives the volume with a uid some file systems.
func (c *Conditions) Set(uid string, systems ...*blixardv1.FileSystem) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.volumes == nil {
		c.volumes = map[string]*blixardv1.VolumeContent{}
	}
	c.volumes[uid] = &blixardv1.VolumeContent{FileSystems: systems}
}

// ReadCondition implements hostapi.Conditions.
func (c *Conditions) ReadCondition(context.Context, []string) (*hostv1.ReadConditionResponse, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return &hostv1.ReadConditionResponse{Volumes: maps.Clone(c.volumes)}, nil
}
