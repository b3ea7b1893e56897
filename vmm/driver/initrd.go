package driver

import (
	"fmt"
	"io"
	"os"
	"path/filepath"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/bootspec"
	"github.com/blixard/blixard/vmm/durable"
	"github.com/blixard/blixard/vmm/guest"
	"github.com/blixard/blixard/vmm/guest/container"
)

// AddProgram gives a VM an initrd of its own, if the agent in it is to start a program. The new initrd is a
// copy of the one in the spec, followed by an archive with the program's configuration. The kernel unpacks both.
func AddProgram(a *logv1.Assignment, b *Boot) error {
	if !bootspec.HasPrograms(a.GetSpec().GetBoot()) {
		return nil
	}

	path := filepath.Join(b.Dir.State, ProgramFile)
	if err := writeInitrd(path, b.Initrd, b.configOf(a)); err != nil {
		return fmt.Errorf("add the program to the initrd: %w", err)
	}

	b.Initrd = path
	b.Program = true
	return nil
}

// writeInitrd creates the file path from the initrd base and an archive with config.
func writeInitrd(path, base string, config *container.Config) error {
	from, err := os.Open(base)
	if err != nil {
		return err
	}
	defer from.Close()

	to, err := durable.Create(path, 0o600)
	if err != nil {
		return err
	}
	defer to.Close() // discards the file unless it was committed

	size, err := io.Copy(to, from)
	if err != nil {
		return err
	}

	if _, err := to.Write(guest.Padding(size)); err != nil {
		return err
	}
	files := []guest.File{{Path: container.ConfigFile, Data: config.Encode()}}
	if err := guest.Write(to, files); err != nil {
		return err
	}
	return to.Commit()
}

// Identity returns the values that a guest from a template gets in place of its kernel arguments and its initrd.
func (b Boot) Identity() container.Identity {
	id := container.Identity{Config: b.configOf(b.Assignment)}
	for _, disk := range b.Disks {
		id.Disks = append(id.Disks, container.Disk{Name: disk.Name, ReadOnly: disk.ReadOnly})
	}
	return id
}
