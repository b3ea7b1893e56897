package cluster

import (
	"fmt"
	"io"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// WriteBackup writes the state as a backup, with a copy of header that is completed from the state.
func (s *State) WriteBackup(to io.Writer, header *logv1.BackupHeader) error {
	header = clone(header)
	header.ClusterId = s.meta.ClusterId
	header.Generation = s.meta.Generation
	header.Revision = s.meta.Applied
	header.ClusterVersion = s.meta.Settings.GetClusterVersion()
	header.Records = uint64(s.records.Len())

	s.Nodes(func(node *logv1.Node) bool {
		header.Nodes = append(header.Nodes, &logv1.Node{Id: node.Id, Name: node.Name, Address: node.Address, Server: node.Server})
		return true
	})
	s.VMs("", func(*logv1.VM) bool {
		header.Vms++
		return true
	})

	return writeBackupFile(to, header, s.Records)
}

// ReadBackup reads a file from WriteBackup. Missing, modified or trailing data is an error that wraps [ErrBackup].
// The error for a format or a record of a newer version wraps [ErrBehind].
func ReadBackup(from io.Reader) (*logv1.BackupHeader, *State, error) {
	var state *State
	loadState := func(records func(yield func(key, value []byte) bool)) error {
		var err error
		state, err = Load(records)
		return err
	}
	header, err := readBackupFile(from, loadState)
	if err != nil {
		return nil, nil, err
	}

	clusterID := state.meta.GetClusterId()
	isSameCluster := clusterID != "" && clusterID == header.ClusterId
	if !isSameCluster || state.meta.Applied != header.Revision {
		return nil, nil, fmt.Errorf("%w: the header does not match the records", ErrBackup)
	}
	return header, state, nil
}
