package cluster

import (
	"fmt"
	"io"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// WriteBackup writes the state as a backup, with a copy of header that is completed from the state.
func (s *State) WriteBackup(to io.Writer, header *logv1.BackupHeader) error {
	h := clone(header)
	m := s.meta
	h.ClusterId = m.ClusterId
	h.Generation = m.Generation
	h.Revision = m.Applied
	h.Level = m.Settings.GetLevel()
	h.Records = uint64(s.records.Len())

	s.Nodes(func(n *logv1.Node) bool {
		h.Nodes = append(h.Nodes, &logv1.Node{Id: n.Id, Name: n.Name, Address: n.Address, Server: n.Server})
		return true
	})
	s.VMs("", func(*logv1.VM) bool {
		h.Vms++
		return true
	})
	return writeBackupFile(to, h, s.Records)
}

// ReadBackup reads a file from WriteBackup. Missing, modified or trailing data is an error.
func ReadBackup(from io.Reader) (*logv1.BackupHeader, *State, error) {
	var state *State
	h, err := readBackupFile(from, func(records func(yield func(key, value []byte) bool)) (err error) {
		state, err = Load(records)
		return err
	})
	if err != nil {
		return nil, nil, err
	}

	if m := state.meta; m.GetClusterId() == "" || m.ClusterId != h.ClusterId || m.Applied != h.Revision {
		return nil, nil, fmt.Errorf("%w: the header does not match the records", ErrBackup)
	}
	return h, state, nil
}
