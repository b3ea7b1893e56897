package router

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/durable"
)

// load reads the files that exist.
func (s *State) load(dir string) error {
	var table logv1.NetworkTable
	err := loadFile(filepath.Join(dir, tableFile), func(b []byte) error { return proto.Unmarshal(b, &table) })
	if err != nil {
		return err
	}
	err = loadFile(filepath.Join(dir, attachmentsFile), func(b []byte) error { return json.Unmarshal(b, &s.Attachments) })
	if err != nil {
		return err
	}

	s.Table.Apply(&table)
	return nil
}

// loadFile passes the contents of a file to decode, unless the file is missing.
func loadFile(path string, decode func([]byte) error) error {
	b, err := os.ReadFile(path)
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("read %s: %w", path, err)
	}
	if err := decode(b); err != nil {
		return fmt.Errorf("read %s: %w", path, err)
	}
	return nil
}

func saveTable(dir string, table *logv1.NetworkTable) error {
	b, err := proto.Marshal(table)
	if err != nil {
		return err
	}
	return durable.WriteFile(filepath.Join(dir, tableFile), b, 0o600)
}

func (s State) saveAttachments(dir string) error {
	if len(s.Attachments) == 0 {
		return os.RemoveAll(filepath.Join(dir, attachmentsFile))
	}

	b, err := json.Marshal(s.Attachments)
	if err != nil {
		return fmt.Errorf("encode the router's attachments: %w", err)
	}
	if err := durable.WriteFile(filepath.Join(dir, attachmentsFile), b, 0o600); err != nil {
		return fmt.Errorf("store the router's attachments: %w", err)
	}
	return nil
}

// ModeInUse returns the mode in which VMs are attached in a directory, or UNSPECIFIED if none is.
func ModeInUse(dir string) logv1.NetworkMode {
	var attachments map[string]Attachment
	b, _ := os.ReadFile(filepath.Join(dir, attachmentsFile))
	_ = json.Unmarshal(b, &attachments) // Open reports a damaged file

	// All attachments have the same mode, so any of them decides.
	for _, a := range attachments {
		if a.Tap != "" {
			return logv1.NetworkMode_NETWORK_MODE_ROOT
		}
		return logv1.NetworkMode_NETWORK_MODE_ROOTLESS
	}
	return logv1.NetworkMode_NETWORK_MODE_UNSPECIFIED
}

// createMarker returns the file for hasRun. A router can't delete files, so it empties this one when it leaves the host.
func createMarker(dir string) (*os.File, error) {
	marker, err := os.OpenFile(filepath.Join(dir, markerFile), os.O_WRONLY|os.O_CREATE, 0o600)
	if err != nil {
		return nil, err
	}
	if err := marker.Truncate(1); err != nil {
		return nil, errors.Join(err, marker.Close())
	}
	return marker, nil
}

// hasRun reports whether a directory has or had a router that has not left the host.
func hasRun(dir string) bool {
	marker, err := os.Stat(filepath.Join(dir, markerFile))
	return err == nil && marker.Size() > 0
}

func isDeleted(file *os.File) bool {
	var stat unix.Stat_t
	return unix.Fstat(int(file.Fd()), &stat) == nil && stat.Nlink == 0
}

// forget removes the table, so that the next daemon waits for a current one.
func forget(dir string) error {
	if err := os.RemoveAll(filepath.Join(dir, tableFile)); err != nil {
		return fmt.Errorf("remove the network table: %w", err)
	}
	return nil
}
