package executor

import "github.com/blixard/blixard/vmm/storage/ext4/summary"

// ReadFileSystems is storage.Volumes.ReadFileSystems. It blocks while the host's disk hangs.
func (h *Host) ReadFileSystems(volume string) ([]summary.FileSystem, error) {
	return h.volumes.ReadFileSystems(volume)
}
