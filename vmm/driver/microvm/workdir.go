package microvm

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/storage/hostfs"
)

// linkWorkDir creates driver.WorkLink, and removes the links of an earlier start that lead through it.
func linkWorkDir(dir driver.Dir) error {
	// The working directory may be a link to a volume, and driver.DialHypervisor follows no second link.
	workDir, err := filepath.EvalSymlinks(dir.WorkDir())
	if err != nil {
		return err
	}

	sockets := []string{driver.QMPSocket, driver.IncomingSocket, driver.DiskSocket, driver.AgentSocket}
	staleLinks := append(slices.Clone(sockets), driver.APISocket, driver.VsockSocket, driver.WorkLink)
	staleSockets := append(slices.Clone(sockets), driver.OutgoingSocket)
	if err := hostfs.RemoveStale(dir.Run, staleLinks...); err != nil {
		return err
	}
	if err := hostfs.RemoveStale(dir.WorkDir(), staleSockets...); err != nil {
		return err
	}

	return os.Symlink(workDir, filepath.Join(dir.Run, driver.WorkLink))
}

// linkSocket gives a socket in the working directory a name in the run directory.
func linkSocket(dir driver.Dir, socket, name string) error {
	if err := os.Symlink(filepath.Join(driver.WorkLink, socket), filepath.Join(dir.Run, name)); err != nil {
		return fmt.Errorf("link a socket of the hypervisor: %w", err)
	}
	return nil
}

// hasLink reports whether linkSocket has created a name, even if the socket does not exist yet.
func hasLink(run, name string) bool {
	_, err := os.Lstat(filepath.Join(run, name))
	return err == nil
}

// writeReadOnlyFile replaces a file in the working directory with one that fill writes, and that all users can read.
func writeReadOnlyFile(dir driver.Dir, name string, fill func(*os.File) error) error {
	if err := hostfs.RemoveStale(dir.WorkDir(), name); err != nil {
		return err
	}

	// O_EXCL follows no link that the hypervisor has left.
	f, err := os.OpenFile(filepath.Join(dir.WorkDir(), name), os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o400)
	if err != nil {
		return err
	}

	fillErr := fill(f)
	chmodErr := f.Chmod(0o444)
	return errors.Join(fillErr, chmodErr, f.Close())
}
