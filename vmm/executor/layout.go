package executor

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/blixard/blixard/vmm/durable"
	"github.com/blixard/blixard/vmm/shim/vmdir"
	"github.com/blixard/blixard/vmm/storage"
	"github.com/blixard/blixard/vmm/storage/hostfs"
)

// layout computes the paths that the package doc describes.
type layout struct{ run, state string }

func newLayout(c *Config) layout {
	hostDir := hostfs.ShortHash(12, c.ClusterID, c.HostID)
	return layout{run: filepath.Join(c.RunRoot, hostDir), state: c.StateDir}
}

func (l layout) runsDir() string { return filepath.Join(l.run, "v") }
func (l layout) runOf(uid string) string {
	return filepath.Join(l.runsDir(), hostfs.ShortHash(16, uid))
}
func (l layout) leasesDir() string    { return filepath.Join(l.run, "leases") }
func (l layout) routerDir() string    { return filepath.Join(l.run, "router") }
func (l layout) serversDir() string   { return filepath.Join(l.run, "b") }
func (l layout) statesDir() string    { return storage.VMsDir(l.state) }
func (l layout) garbageDir() string   { return storage.GarbageDir(l.state) }
func (l layout) seenPathsDir() string { return filepath.Join(l.state, "paths") }

func (l layout) stateOf(uid string) string      { return filepath.Join(l.statesDir(), uid) }
func (l layout) consolePath(uid string) string  { return filepath.Join(l.stateOf(uid), "console.log") }
func (l layout) buildLogPath(uid string) string { return filepath.Join(l.stateOf(uid), buildLogFile) }

const buildLogFile = "build.log"

// createDirs creates the host's directories. Run directories and leases from
// an earlier boot are removed.
func (l layout) createDirs(bootID string) error {
	// All run directories have paths of the same length, which must leave room for the name of a socket.
	if _, err := vmdir.SocketPath(l.runOf("")); err != nil {
		return err
	}

	const maxBootIDBytes = 100
	bootFile := filepath.Join(l.run, "boot")
	if lastBootID, err := vmdir.ReadFile(bootFile, maxBootIDBytes); err == nil && string(lastBootID) != bootID {
		if err := l.removeRunFiles(); err != nil {
			return fmt.Errorf("remove the files of the last boot: %w", err)
		}
	}
	if err := durable.WriteFile(bootFile, []byte(bootID), 0o600); err != nil {
		return err
	}

	for _, dir := range []string{l.runsDir(), l.leasesDir(), l.statesDir()} {
		if err := durable.MkdirAll(dir, 0o700); err != nil {
			return err
		}
	}
	return nil
}

// removeRunFiles removes the directories that are valid only during one boot.
func (l layout) removeRunFiles() error {
	return errors.Join(
		os.RemoveAll(l.runsDir()),
		os.RemoveAll(l.leasesDir()),
		os.RemoveAll(l.routerDir()),
		os.RemoveAll(l.serversDir()),
	)
}
